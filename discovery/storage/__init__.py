"""Stored membership data: a node's id and voter record in its data_dir, and the cluster row in the store."""
