"""Crash-safe storage of a node's id and voter record in its data_dir."""
