"""Objects that a whole cluster shares by name: locks, limiters, topics, queues, pools and dicts.

The application holds a *handle*. The object's *owner* is a *built-in actor*, an ordinary keyed actor whose class is
named ``ringcast:…``, so it is placed and moved like any other. A *service* holds one node's state for all objects of a
kind. All three are imported on first use.

Read these first:

* `shared` is the interface through which the objects use their node.
* `catalog` lists the handles, built-in actors and services.

Objects whose state is in the members' memory, of which the owner has only a copy:

* `locks` has locks, semaphores and rate limiters. `topics` has the topics whose messages are not stored.
* `presence` has the sets of entries that last as long as a block of code.
* `roll_call` is the protocol by which a new owner collects that state and keeps it current. `owner` runs it.

Objects whose state is with the owner:

* `queues` has queues and kept topics, which are stored. `dicts` has stored dicts, and caches in memory.
* `handle` is the base of their handles, and `items` gives an owner the items of its row.

Others:

* `pools` spreads the calls to one ref over many spawned actors. Each caller chooses the actor itself.
* `followed` reads an actor's stored list on any node, and learns of new items through a topic.
* `finder` gives a node the queries of `durable.indexes`.
"""
