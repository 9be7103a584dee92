"""Calls from processes outside the cluster: the client, and the listener that serves it on a node."""
