"""Isolated objects: blocking code in a process that belongs to an actor. The process is one of `workers.dedicated`.

* `service` is what the node talks to. It loads the rest on first use.
* `isolated_object` and `streams` implement `Context.isolate`.
* `declared_methods` finds the method that a call means.
* `grace` lets a revoked object finish, where two copies of an actor are allowed.
"""
