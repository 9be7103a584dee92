"""Queues and kept topics: stored messages that are delivered at least once.

A queue gives each message, which it calls an *item*, to one consumer. A *kept topic* retains its messages for some time
in several *logs*, like Kafka's partitions. A *cursor* is a named, stored position in them.

Each queue and each log has one *owner*, a built-in actor. A node sends it batches of *puts* (new messages), of demands
for messages, and of the results of handling them. The owner commits each batch in one write.

Terms:

* A *ledger* is an owner's state, with the rules for changing it. It is stored in the owner's row, as key-value
  *records* that are sorted by key, and a small dict of counters, the *head*.
* A *session* is one node's side of the exchange with one owner.
* An *entry* is a new message as it is sent: the encoded value, followed by its options.
* A *grant* is what the owner hands to one consumer. The consumer's node then *holds* that message until it reports a
  result, releases the message, or is *lost*, which means removed from the *view*, the cluster's list of members.
* An *account* is what a ledger stores about one *incarnation* of a node, which lasts until that restarts or rejoins:
  its last request and put, and what it holds.
* A *group* identifies consumers that are interchangeable. For a queue, it is their limit on tries. For a log, it is the
  name of their cursor, or the next offset of a subscriber without a cursor.
* An item that has used up its tries is *dead-lettered*: it is kept as a *failed* item, to be retried or dropped.
* An item is *isolated* if it may have crashed the nodes that held it. A node runs only one such item at a time.

Start with `ledger`, which has the protocol. Then read `ledger_owner` and `ledger_session`, its two sides.
"""
