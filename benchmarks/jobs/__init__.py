"""Compares ``concurrency=`` with other job queues on PostgreSQL."""
