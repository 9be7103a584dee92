"""What comes back when a node rejoins the cluster after a fence.

A *fence* ends all of a node's activations, because the node was cut off or its cluster has yielded to another. A
*generation* is one chain of views. A new one begins when the members cannot continue the old, as after a network split.

`View.lineage` names the generation. A cluster is *decided by the store* if the store, and not a majority, says which
members continue. A *takeover* then founds a new generation. An actor's *origin* identifies the call that started it. It
is part of the claim in the actor's row, and a logged stop names it to say which start it cancels.

Start with `revival`.
"""
