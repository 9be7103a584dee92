"""Checkers for the invariants that must hold in every simulation.

A *checker* observes the events of all nodes, collects violations, and fails the test when the simulation ends. An event
names its process by its *machine* and its *run*: 1 for the machine's first process, 2 after a restart, and so on.

A *view* is a numbered list of the cluster's members, which each node *installs* once it is agreed. The numbers count
within a *lineage*, or generation, which begins whenever a cluster is founded. A member's *identity* is its node id and
its *incarnation*, which changes each time that the node joins.
"""
