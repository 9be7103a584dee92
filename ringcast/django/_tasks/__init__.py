"""A backend for Django's tasks. Only a project that uses it imports this package.

Each queue is one job, whose arguments name the task's function and hold its arguments; see `actors.task_calls`.

* `library` chooses between ``django.tasks`` and its backport.
* `backend` enqueues tasks, and looks them up.
* `queues` defines the jobs, and `attempt` is what they run in a worker process.
* `functions` finds the task for a stored path, and `results` describes a job as Django's ``TaskResult``.

Results are read from the tables, so that a web process needs no secret.

Rejected: a job for each function. Django's priorities apply across functions, and a task may be in any module, which a
starting node has not imported.
"""
