"""Blocking code in a process that belongs to an actor. The process is one of `workers.dedicated`.

* `service` is what the node talks to. It loads the rest on first use. `process_limit` enforces ``max_isolated``.
* `linked_process` is the life of a process, and `grace` lets a revoked one finish where two copies are allowed.
* `isolated_object` and `streams` implement `Context.isolate`. `declared_methods` finds the method that a call means.
* For the class keyword ``isolated``, the cell has a `stand_in` in place of the actor. That forwards each turn to an
  `actor_process`, which also serves its `context_requests`. `inside` runs in the process, and `actor_protocol` has the
  messages between the two.
"""
