"""Describes a job as Django's ``TaskResult``."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import Any

from django.conf import settings

from ...actors.task_calls import TaskCall
from ...runtime.durable.workflows.history.status import RunStatus
from ...runtime.jobs.stored_job import StoredFailure, StoredJob
from .functions import find_task_function
from .library import base

_STATUSES = {
    RunStatus.RUNNING: "RUNNING",
    RunStatus.DONE: "SUCCESSFUL",
    RunStatus.FAILED: "FAILED",
    RunStatus.CANCELLED: "FAILED",
}
"""Django's name for each status of a job. Every other status is ``READY``."""


def through_json(value: object) -> Any:
    """Return a value as it comes back from JSON. Raise `TypeError` if Django does not allow it for tasks."""
    return json.loads(json.dumps(base.normalize_json(value)))


def stored_task(backend: Any, queue: str, call: TaskCall) -> Any:
    """Return the ``Task`` of a stored call, with the options that it was enqueued with."""
    function, takes_context = find_task_function(call.task)
    return backend.task_class(
        func=function,
        takes_context=takes_context,
        backend=backend.alias,
        queue_name=queue,
        priority=call.priority,
        run_after=_as_datetime(call.run_after),
    )


def task_result(task: Any, id: str, job: StoredJob) -> Any:
    """Return the ``TaskResult`` for the job `id`."""
    call = TaskCall(*job.args)
    result = base.TaskResult(
        task=task,
        id=id,
        status=base.TaskResultStatus(_STATUSES.get(job.status, "READY")),
        args=call.args,
        kwargs=call.kwargs,
        backend=task.backend,
        enqueued_at=_as_datetime(call.enqueued_at),
        started_at=_as_datetime(job.first_began),
        last_attempted_at=_as_datetime(job.last_began),
        finished_at=_as_datetime(job.ended),
        errors=[] if job.failure is None else [_task_error(job.failure)],
        worker_ids=["ringcast"] * job.attempts,  # Django counts these as the attempts.
    )
    object.__setattr__(result, "_return_value", job.result)  # as Django's own backends do
    return result


def update_result(result: Any, job: StoredJob) -> None:
    """Bring a ``TaskResult`` up to date, as its ``refresh`` would."""
    newer = task_result(result.task, result.id, job)
    for name in base.TASK_REFRESH_ATTRS:
        object.__setattr__(result, name, getattr(newer, name))


def _task_error(failure: StoredFailure) -> Any:
    path = failure.class_name.replace(":", ".")
    return base.TaskError(exception_class_path=path, traceback=failure.traceback or f"{path}: {failure.message}")


def _as_datetime(unix_time: float | None) -> datetime | None:
    return None if unix_time is None else datetime.fromtimestamp(unix_time, UTC if settings.USE_TZ else None)
