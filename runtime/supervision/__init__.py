"""Spawning, supervising and watching actors.

A *keyed* actor is virtual, as in Orleans: its key says on which node it runs, and a message activates it. A *spawned*
actor is created explicitly, as in Akka or Erlang. It has a parent that supervises it, and usually a *row* in the
replicated registry, which says where it runs and how to start it again. A *cell* holds an actor's mailbox and its
current activation on one node. A node *incarnation* lasts until the node stops or is *fenced*, which ends all of its
activations because the other members may have declared it lost.

`lifecycle.Supervision` holds the parts on one node, and is the only door for the rest of the runtime.

* `rules` decides which children to stop and start. It does no I/O.
* `spawning` creates actors, stops them, and reports their ends to the registry.
* `trees` carries reports from children to supervisors, and orders back, also across nodes.
* `watches` tells watchers of an actor's end, and keeps always-on keyed actors running.
* `rejoining` brings actors back after their node was fenced.
"""
