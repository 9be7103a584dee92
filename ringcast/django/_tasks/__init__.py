"""A backend for Django's tasks. Only a project that uses it imports this package.

Each queue is one job, whose arguments name the task's function and hold its arguments; see `actors.task_calls`.

Results are read from the tables, so that a web process needs no secret.

Rejected: a job for each function. Django's priorities apply across functions, and a task may be in any module, which a
starting node has not imported.
"""
