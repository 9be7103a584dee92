"""Objects that a whole cluster shares by name: locks, limiters, topics, queues, pools and dicts.

The application holds a *handle*. The object's *owner* is a *built-in actor*, an ordinary keyed actor whose class is
named ``ringcast:…``, so it is placed and moved like any other. A *service* holds one node's state for all objects of a
kind. All three are imported on first use.

The state of locks, limiters, presence and plain topics is in the members' memory, and their owner has only a copy; see
`roll_call`. That of queues, kept topics, dicts and caches is with the owner.

Start with `shared`, through which the objects use their node, and `catalog`, which lists them.
"""
