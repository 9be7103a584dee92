"""Stores large values where a node and its workers can both map them into memory.

`files` reads and writes the values, and `folders` creates and removes their folders. `neighbours` shares files with the
other nodes of the machine, and `spares` reuses the memory of released ones.
"""
