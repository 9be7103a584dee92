"""Takes a message from a ref to the node that runs its actor, and the reply back.

Start with `router`, where asks, tells and streams begin, and `incoming`, where they arrive from a peer. `node_calls`
makes the RPCs between nodes, which use the same routes and links. A *view* is a numbered list of the cluster's members.

A tell has the `number` 0, and its sender awaits the future `taken` until it is sent. A route's `blockers` count what
its messages must wait behind, such as a large message. `runtime.flow` explains credit, and `runtime.links` explains
gateways, sealed values and limited nodes.
"""
