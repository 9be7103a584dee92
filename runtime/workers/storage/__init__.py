"""Stores large values where a node and its workers can both map them into memory. Start with `files`."""
