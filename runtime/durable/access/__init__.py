"""A node's use of its store: opening it, claims and writes, their queues, and the check that one cluster uses it."""
