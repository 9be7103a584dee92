"""Cluster membership: finding nodes, detecting failures, agreeing on views, leases, and partition ownership."""
