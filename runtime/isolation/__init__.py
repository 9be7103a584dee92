"""Blocking code in a process that belongs to an actor. The process is one of `workers.dedicated`.

Start with `linked_process`, which is the life of such a process. `isolated_object` implements `Context.isolate`. For
the class keyword ``isolated``, the cell has a `stand_in` in place of the actor, and `inside` runs in the process.
"""
