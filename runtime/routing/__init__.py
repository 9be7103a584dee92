"""Routing from a ref to the actor's owner: asks, tells, streams, deadlines, forwarding and resending."""
