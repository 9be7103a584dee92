"""Spreads the spawned actors of classes with ``rebalance=True`` evenly over the nodes.

A *group* is the actors of one class that may run on the same nodes. A *step* moves some of them from one node, the
*giver*, to another, the *taker*. There is no coordinator: each node that runs such actors asks all members for their
*inventories* and computes the same next step, and only the giver acts.

Start with `planning`, which chooses the step without I/O.

A move or a deactivation costs an actor its memory, and only its class knows whether that is acceptable. So
``rebalance`` and ``max_active`` are class keywords, which also take effect with a deployment.
"""
