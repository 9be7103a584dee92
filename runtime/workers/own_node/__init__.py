"""Carries the calls of `ringcast.own_node()` from blocking code to its node. `clients.own_node` is the client itself.

* `node_line` describes a call as an operation, and `operations` carries that out on the node.
* A process sends `call_frames` from its `worker_line` to the node's `calls`.
* A thread of the node has a `thread_line`.
"""
