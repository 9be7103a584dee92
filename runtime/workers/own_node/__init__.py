"""Carries the calls of `ringcast.own_node()` from blocking code to its node. `clients.own_node` is the client itself.

Start with `node_line`, which describes a call as an operation, and `operations`, which carries that out on the node.

The node makes each call with its own refs, in a copy of the context of the handler or job that waits. Rights,
deadlines, traces and commits therefore need no rules of their own. A worker opens the socket for this at its first
call, so one that never calls pays nothing. Each tell waits for the node's answer, which is all the flow control.

Rejected: pipelined tells, which need credits, a barrier before each result, and late errors. Nested tasks, because a
waiting task would have to give up its slot, and processes would grow without a bound. A blocking `Node`, which a node
on a thread already is.
"""
