"""Supervision trees across nodes.

A supervisor's decisions are made on its own node, by `rules.children`. Reports from children on other nodes, and orders
to them, are requests between nodes; on one node they are plain calls. Both follow an actor that has moved. The
cluster's root treats each child separately, so every node has its own root.

A child reports the events `UP`, `FAILED`, `ENDED` (by itself, without an error), `HALTED` (by its supervisor) and
`GONE` (permanently). A `PROBE` only asks whether the supervisor still knows the child. The *rules*
(`SupervisedChildren`) take an event and return directives. The notes of a supervisor's row list the declared children
that it *skips* at later starts, because they were removed or completed (`declaring`).

A spawned actor that is *down* keeps its cell, mailbox, watchers and position among its siblings until its supervisor
decides. The children of a restarting `Supervisor` are kept in the same way. The children of other actors end with the
activation that spawned them.

The registry finds a node for a child that has lost its own. It also restarts a lost supervisor, which then takes over
its living children. If the registry no longer knows a supervisor, its children keep running under the root, as
*orphans*, until they are spawned again by name. Unnamed children end instead; see `spawning.lost_spawners`.

An event goes from `child_reports`, on the child's node, through `report_handling` to the rules. Their directives go
through `executor` back to `child_side`.
"""
