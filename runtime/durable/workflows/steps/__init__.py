"""The kinds of steps that a workflow can take: calls, waits, locks and child workflows."""
