"""Dedicated workers, which belong to an actor: that of an isolated object, or that of a job.

Their code harms only its owner. It can always be stopped, and is stopped before its replacement starts. A *link* ties a
process to an activation, which does not end before its links have. When other nodes may take over this node's actors,
all links are *revoked*, which ends their processes without waiting for the actors.

Start with `process`, which is the node's end. `requests` is the other, which runs in the process.
"""
