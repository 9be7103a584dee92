"""The parts of the protocol that keeps the registry's replicas in sync. No I/O and no clock.

`registry.replicas` states the rules, and passes each event to one of these modules. In reading order:

* `holders` says which members replicate a partition, and which partitions may have lost all of them.
* `local_replicas` has the rows that this member stores. They outlast a view.
* `view_state` has what is valid in one view only: a record for each peer, and one for each partition that is led here.
* `acquisition` gets a partition's leader a complete replica. `rebuild` makes one if none is left.
* `writes` is the leader's side of syncing and writing, and `following` is the other members' side.
* `copying` sends all rows of a partition from one member to another.
* `effects` defines what all these return.

A *peer* is another member that takes part in replication. It is *excluded* for the rest of a view if its certificate
has expired, or if either side's has only limited rights. Its answers would never be accepted, so nothing waits for it.
"""
