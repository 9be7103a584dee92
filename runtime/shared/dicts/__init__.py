"""Dicts and caches, split into parts that the ring places."""
