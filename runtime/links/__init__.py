"""The links between this node and its peers, over which all messages to remote actors go.

A client's *gateway* is the node that it is connected to, which makes its calls. Their arguments and replies are
*sealed*: packed separately, so that the gateway passes them on and only the actor's node decodes the arguments. A node
or a client is *limited* if its certificate lists what it may call, in its identity's `allow`. A limited node is not
trusted. A node with a valid certificate that has no such list is *unrestricted*.

* `peers` keeps one link per peer, and dials and accepts their connections, with the rules of `hello`,
  `slow_handshakes` and `certificate_renewal`.
* `link` dispatches the frames that arrive, and `outbound` batches and writes those that leave. `receipts` detects the
  tells that a broken connection may have lost.
* `route` and `calls` are the records of the sending side, which `runtime.routing` shares.
* `authorization` checks each message against its sender's rights, with `credential_patterns` and `frame_filters`, and
  `revocation` does so again while it waits.
* `sealed_calls` and `withheld` serve the calls that a gateway makes for clients.
"""
