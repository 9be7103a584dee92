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

Read these first:

* `agreement` is the entry point. A node is either `joining`, or takes part in a `generation`.
* `participation` has its role and phase in a generation, and `serving` the rule for how long it may run actors.

Finding a generation:

* `join_rounds` paces a joining node's requests, and `founder_election` chooses who founds if there is none.
* `merging` lets two generations become one.

Leases and views:

* `renewals` exchanges the messages that renew a lease, and `lease` computes when it expires.
* `view_log` keeps the recent views. `view_sender` sends them, whole or as the differences of `amendments`.

Deciding the next view:

* `applications` answers the nodes that ask to be in it.
* `next_view` computes its members, and `proposal_turn` says who proposes it when.
* `proposer` and `voter` are the two sides of Paxos, and `voting` connects them.
* `quorum` defines voters and quorums. `spread` spreads the voters, and `losses` says which failures they would survive.

Detecting faults:

* `member_tracker` knows where the members are, and which are suspect.
* `death_proofs` proves that an incarnation has ended, and `death_checks` verifies another node's proof.
* `entry_check` tests a newcomer's network paths, and `path_watch` a member's. A voter collects the results in
  `path_reports`, and `broken_paths` chooses who stands by.
* `duplicate_id` and `id_conflicts` handle two processes with the same id.

The cluster's row in the store:

* `arbiter` decides by the row which generation serves, from what `row_watch` has seen of it.
* `row_writer` chooses what a node writes to it, and `row_schedule` when.
* `row_gate` holds back the messages that wait for it, and `row_reasons` explains a node's wait to an operator.
* `step_aside` takes out a member that alone cannot reach the store.
* `guard` lets members continue without the voters, and `takeover_backoff` delays the takeover of a stale row.
* `guests` proves that a newcomer uses the same store, and not a copy.

Without a majority:

* `quorum_loss` detects that the voters are gone for good.
* `continuing` has the rule of ``split_brain="continue"``, and `stranded` that for callers whose hosts have vanished.
* `known_cluster` keeps a former member that is cut off from founding a second cluster.
* `waiting_reason` explains to an operator why a node is not serving.
"""
