"""`Node.presence`: named sets of entries that last as long as a block of code on a member. Nothing is stored.

It runs on the protocol of `roll_call`. Each member holds its own entries, and the owner of a name has a copy of all of
them. A member with subscribers *watches* the name: the owner sends it all entries, and then their changes. A new owner
sends all entries again after its roll call, and the member passes on only the differences. So nobody sees a move.

A *member* is a node of the cluster. Names are hashed into *shards*, and the *owner* of a shard is an internal actor. In
a *roll call*, a new owner asks every member to report its entries and watches. A new entry is an *applicant* while its
`enter` waits for the owner's *verdict*, which refuses it if the name is full.

Changes are merged wherever they wait: for the owner, for a watching member, and for a reader. So a slow or unreachable
party costs memory for each entry, and not for each change.

Start with `owner_rules` and `member_rules`, the two state machines.
"""
