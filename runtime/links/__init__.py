"""The links between this node and its peers, over which all messages to remote actors go.

A client's *gateway* is the node that it is connected to, which makes its calls. Their arguments and replies are
*sealed*: packed separately, so that the gateway passes them on and only the actor's node decodes the arguments. A node
or a client is *limited* if its certificate lists what it may call, in its identity's `allow`. A limited node is not
trusted. A node with a valid certificate that has no such list is *unrestricted*.

Start with `link`, which dispatches the frames that arrive, and `outbound`, which writes those that leave. `peers` keeps
one link for each peer.
"""
