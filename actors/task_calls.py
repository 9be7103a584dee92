"""Reads the arguments of a *task queue*: one job that runs many functions, as for a queue of Django's tasks.

Such a job's name says nothing about the code that it runs. So listings, logs and Sentry add the field ``task``.
"""

from collections.abc import Sequence
from typing import Any, NamedTuple


class TaskCall(NamedTuple):
    """The positional arguments of a task queue's job. They are stored in this order.

    Attributes:
        task: The dotted path of the function.
        args: Its positional arguments.
        kwargs: Its keyword arguments.
        priority: A higher one starts first.
        enqueued_at: The Unix time at which it was enqueued.
        run_after: The Unix time before which it must not start, if any.
    """

    task: str
    args: list[Any]
    kwargs: dict[str, Any]
    priority: int
    enqueued_at: float
    run_after: float | None


def task_call_in(job: Any, args: Sequence[Any]) -> TaskCall | None:
    """Return the task that a function with ``@job`` runs with these arguments. Ordinary jobs have none."""
    return TaskCall(*args) if job._is_task_queue and len(args) == len(TaskCall._fields) else None
