"""Queues and kept topics: stored messages that are delivered at least once."""
