"""Takes a message from a ref to the node that runs its actor, and the reply back.

On the caller's node:

* `router` is where asks, tells and streams begin. It calls a local actor, or packs the message for a peer.
* `routes` finds the link to an actor's node, with `locations` for spawned actors.
* `route_sender` sends as far as an actor's credit allows, and queues the rest. `overload` refuses hopeless calls early.
* `deadlines` times calls out, with the errors of `timeout_errors`. `streams` and `local_replies` deliver replies.
* `recovery` resends or fails the calls of a lost connection, by the rules of `resending`.

On the receiving node:

* `incoming` activates the actor, or passes the message to `forwarding` if the actor lives elsewhere.
* `early_messages` holds a message whose sender knows a newer view, which is a numbered list of the cluster's members.
* `forwarded_calls` and `gone_readers` end calls and streams whose other end was lost unseen.

`node_calls` makes the RPCs between nodes, which use the same routes and links. `pin_exchange` uses it to tell the
members which keys are pinned to this node, and so are routed here whatever the ring says.

A tell has the `number` 0, and its sender awaits the future `taken` until it is sent. A route's `blockers` count what
its messages must wait behind, such as a large message. `runtime.flow` explains credit, and `runtime.links` explains
gateways, sealed values and limited nodes.
"""
