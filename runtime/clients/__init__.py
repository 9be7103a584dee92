"""Calls from processes outside the cluster: the client, and the gateway that serves it on a node."""
