"""Backpressure for *stored work*: sent messages, due reminders and workflow runs, for which no caller is waiting.

Such work is safe in the store, so it should wait there instead of timing out in memory or delaying callers. Pressure
travels backwards, from the application's connection pool to the store:

1. `pool_queue` lets only a few stored turns into the pool's own queue. The others wait in front of it.
2. `intake` counts each class's *load*: its stored work that is waiting for the pool, the store or the event loop. At a
   limit, it *holds* further work back. Running handlers and sleeping workflows are not load, and have no limit.
3. `reminders.alarms` then activates no more due actors of that class, and `outbox.receiver` starts no more messages.
4. The senders' nodes stop sending (`outbox.paused_channels`) and reading (`enqueue.poller`) messages for that class.

The target's node decides, because only it sees those queues. Each stage has a queue for each handler, and a handler
that causes little of the load *goes ahead* of the backlog.

`rules` has the decisions that need no event loop.

Rejected: a default limit on running workflows, which deadlocks runs that wait for each other; a fixed share of the
pool, which leaves connections unused.
"""
