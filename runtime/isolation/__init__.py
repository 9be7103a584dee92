"""Runs blocking code in worker processes that belong to actors: isolated objects, and plain-function jobs.

Such code harms only the actor that owns it. It can always be stopped, and is stopped before its replacement starts.
The processes are those of `tasks.workers`, but are *dedicated*: each answers *requests*, one at a time, instead of
running tasks. A *link* ties a process to an activation, which does not end before its links have. When other nodes may
take over this node's actors, all links are *revoked*, which ends their processes without waiting for the actors.

* `service` is what the node talks to. It loads the rest on first use.
* `isolated_object` and `streams` implement `Context.isolate`. `declared_methods` finds the method that a call means,
  and `grace` lets a revoked object finish, where two copies of an actor are allowed.
* `job_workers` lends processes to jobs, which wait in the `job_line` in the order that `job_turns` decides. `job_code`
  says how a job's function gets there, and `inline_jobs` uses threads instead, for tests.
* `pool_memory` measures the job processes, so that `pool_size` can decide how many fit. `job_memory` limits each.
* `preloader` keeps a server that has imported the jobs, in which `preloaded_imports` runs.
* `links` keeps the node's links, and follows its lease.
* `process` starts a process and exchanges messages with it. `requests` is the other end, which runs in the process.
"""
