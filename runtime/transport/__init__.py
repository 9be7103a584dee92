"""One TCP connection between two nodes, or a client and a node, and the format of what it carries.

A connection begins with a plaintext *preamble*, the TLS handshake, and a *hello* from each side. It then carries
*frames*, which are msgpack arrays. Those of one iteration of the event loop are written as one *batch*. A large message
is sent in *pieces*, between the batches, so that it does not hold up small ones.

Reconnecting is left to `runtime.links`. The membership protocol has its own transport, in `discovery.transport`.

Read `frames` and `rpc` first, which define the wire format that other releases share, and then `connection`.
"""
