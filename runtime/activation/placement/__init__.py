"""Which node owns an actor, and whether this node may run it now: classes, partitions and the lease."""
