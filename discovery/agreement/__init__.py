"""Consensus on membership views (Paxos), and the leases that let a node act under a view. No I/O.

A *view* is a numbered list of members, each of which is one *incarnation* of a node. A *generation* is a chain of
views, each decided by the *voters* of the one before. A member acts only while it has a *lease* from the voters. They
remove it only after that lease has expired or was released, or the member is proven dead. So within a generation, a
removed member has stopped before others take over its actors.

*SWIM* is the gossip protocol that detects failures. Its *claims* that a node is alive or dead are only hints for the
voters. A node that cannot continue *fences* itself: it stops its actors, and starts over as a new incarnation.

Other terms:

* The *cluster's row* is one record in the store that says which generation may serve. A *swap* is a compare-and-swap
  of it. The rules that are cited by name, such as "Anchor" and "Carry on", are listed in `arbiter` and `row_writer`.
* With ``split_brain="store"``, a member also stops serving at its *takeover deadline*: the earliest time at which
  another node could take that row. Each rewrite of the row by a member extends the deadline.
* A *host* is a member that runs actors, and a *caller* one that only calls them.
* `Meet` is the message that describes its sender's generation. `View.lineage` is a generation's name.
* A *discovery window* is the time for which a starting node searches for others before it founds a generation.
* A node's *pace* has a `factor` that stretches its pauses and timeouts. It is 1 unless the node is short of CPU time.

The classes take messages and the time, and return effects for their caller to carry out. docs/internals/agreement.md
explains the protocol.

Start with `agreement`: a node is either `joining`, or takes part in a `generation`. Then read `participation`, which
has its role and phase there, and `serving`, the rule for how long it may run actors.
"""
