"""The parts of the protocol that keeps the registry's replicas in sync. No I/O and no clock.

`registry.replicas` states the rules, and passes each event to one of these modules. Start with `local_replicas`, whose
rows outlast a view, and `view_state`, which is valid in one view only.

A *peer* is another member that takes part in replication. It is *excluded* for the rest of a view if its certificate
has expired, or if either side's has only limited rights. Its answers would never be accepted, so nothing waits for it.
"""
