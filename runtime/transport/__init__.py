"""One TCP connection between two nodes, or a client and a node, and the format of what it carries.

A connection begins with a plaintext *preamble*, the TLS handshake, and a *hello* from each side. It then carries
*frames*, which are msgpack arrays. Those of one iteration of the event loop are written as one *batch*. A large message
is sent in *pieces*, between the batches, so that it does not hold up small ones.

Reconnecting is left to `runtime.links`. The membership protocol has its own transport, in `discovery.transport`.

The wire format, which other releases share. Read this first:

* `frames` defines the frames, and `rpc` the requests that one node's runtime makes to another's.
* `turn_effects` identifies the frames that must not be sent without a lease.

The connection:

* `connection` reads and writes, for the link that `receiver` describes. `dial` is the connecting side's handshake.
* `large_sender` schedules the pieces, and `large_messages` tracks each message.
* `offers` passes the large parts through shared memory instead, if the peer is on this machine.
* `tensor_gate` holds the first tensor back while PyTorch is imported.

Limits:

* `peer_limits` limits what a peer may send, and `pending_handshakes` the connections that have not sent a hello.
* `liveness` aborts a connection whose peer has stalled or vanished.
"""
