"""Cluster membership: finding nodes, detecting failures, agreeing on views, leases, and partition ownership.

An *incarnation* of a node lasts from its start, or from the moment at which it has fenced itself, until it stops or
fences itself again. It is identified by `(id, incarnation)`. The counter that the SWIM paper calls an incarnation
number is `refutation` here (`messages.claims`).
"""
