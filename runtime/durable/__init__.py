"""Durable actors: their state is stored, and each turn is a transaction. `layer` puts the folders together.

Each actor has one *row* in the store. It holds a *payload* with the encoded state, stored replies, and *items*: keyed
values beside the state, such as the elements of stored collections. If it has items, the payload begins with a *head*
that describes their ranges of keys, the *extents*. A row is *due* from the time at which a node's poll of the store is
to activate its actor.

An activation *claims* its row before it starts. The claim is *stale* once another activation may own the row, or the
outcome of a write is unknown. A *participant* adds one feature's changes to each write, as the outbox does. To *stage*
a change is to add it to the actor's open transaction. A turn's *effects* are its tells, spawns and timers, which wait
for the save.

`runtime.activation` explains cells and turns.
"""
