"""Pools: one reference to many equal actors.

The `supervisor` starts the actors, and lists them in a *roster*. No call passes through it: each calling node has a
`balancer`, from which the `caller` takes an actor for each message.

The roster lists the actors that exist, and not all of them can answer. An actor that is still `starting` *returns* the
calls that wait for it, and they go to another. The `service` holds one node's state for both sides.
`waiting_tells` moves the tells, which cannot be returned.
"""
