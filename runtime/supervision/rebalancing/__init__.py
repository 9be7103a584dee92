"""Spreads the spawned actors of classes with ``rebalance=True`` evenly over the nodes.

A *group* is the actors of one class that may run on the same nodes. A *step* moves some of them from one node, the
*giver*, to another, the *taker*. There is no coordinator: each node that runs such actors asks all members for their
*inventories* and computes the same next step, and only the giver acts.

* `planning` chooses the step. It does no I/O.
* `inventory` counts one node's actors.
* `rebalancer` decides when to ask, and which actors go.
* `transfers` moves one actor, and returns it if it cannot start.
"""
