"""Transactional enqueue: messages that an application sends inside a transaction of its own.

`Node.send`, `Client.send` and the SQL function ``ringcast_send`` each insert one item into the row of a built-in actor
(`sender`, `connections`). The node that owns this actor polls for such items (`poller`). One write deletes them and
adds them to the actor's outbox (`outbox`), and from there they are delivered like any message of `Context.send`.
Those that enqueue jobs are taken by their functions' ledgers instead.

The messages that must not be in memory stay in the store, where operators can list, retry and drop them (`backlog`).
"""
