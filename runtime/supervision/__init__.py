"""Spawning, supervising and watching actors.

A *keyed* actor is virtual, as in Orleans: its key says on which node it runs, and a message activates it. A *spawned*
actor is created explicitly, as in Akka or Erlang. It has a parent that supervises it, and usually a *row* in the
replicated registry, which says where it runs and how to start it again. A node *incarnation* lasts until the node stops
or is *fenced*, which ends all of its activations because the other members may have declared it lost.

A row's *leader* is the member that decides its changes. Its *claim* is the id of the spawn, its *spec* has the encoded
arguments and placement, and its *notes* have the supervision state that moves with the actor, such as its options and
watches. `registry.me` is this node's incarnation, or None if it is no member.

To *halt* an actor is to end its activation and keep its cell and mailbox, for a restart. An actor that is created
*held* gets a cell, and starts only when its supervisor says so. `runtime.activation` explains cells, and
`runtime.links` explains limited nodes.

Start with `supervision.Supervision`, which holds the parts on one node, and is the only door for the rest of the
runtime. `rules` has the decisions, without I/O.
"""
