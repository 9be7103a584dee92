"""Describes a job as Django's ``TaskResult``."""

import json
import sys
from datetime import UTC, datetime
from typing import Any

from django.conf import settings

from ringcast.errors import RemoteError

from ...actors.task_calls import TaskCall
from ...runtime.jobs.stored_job import StoredFailure, StoredJob
from .functions import find_task_function
from .library import FAILED, OLDER_TASK_FIELDS, READY, RUNNING, SUCCESSFUL, base, instance_of, normalize_json

_STATUSES = {
    "running": RUNNING,
    "done": SUCCESSFUL,
    "failed": FAILED,
    "cancelled": FAILED,
}
"""Django's status for each status of a job. Every other one is `READY`."""


def through_json(value: object) -> Any:
    """Return a value as it comes back from JSON. Raise `TypeError` if Django does not allow it for tasks."""
    return None if value is None else json.loads(json.dumps(normalize_json(value)))


def stored_task(backend: Any, queue: str, call: TaskCall) -> Any:
    """Return the ``Task`` of a stored call, with the options that it was enqueued with."""
    function, takes_context = find_task_function(call.task)
    return instance_of(
        backend.task_class,
        func=function,
        takes_context=takes_context,
        backend=backend.alias,
        queue_name=queue,
        priority=call.priority,
        run_after=_as_datetime(call.run_after),
        **OLDER_TASK_FIELDS,
    )


def task_result(task: Any, id: str, job: StoredJob) -> Any:
    """Return the ``TaskResult`` for the job `id`."""
    call = TaskCall(*job.args)
    return instance_of(
        base.TaskResult,
        task=task,
        id=id,
        status=_STATUSES.get(job.status, READY),
        args=call.args,
        kwargs=call.kwargs,
        backend=task.backend,
        enqueued_at=_as_datetime(call.enqueued_at),
        started_at=_as_datetime(job.first_began),
        last_attempted_at=_as_datetime(job.last_began),
        finished_at=_as_datetime(job.ended),
        worker_ids=["ringcast"] * job.attempts,  # Django counts these as the attempts.
        metadata={},  # Only the backport 0.11 has it.
        _return_value=job.result,
        **_failure_fields(job.failure),
    )


def update_result(result: Any, job: StoredJob) -> None:
    """Bring a ``TaskResult`` up to date, as its ``refresh`` would."""
    newer = task_result(result.task, result.id, job)
    for name in base.TASK_REFRESH_ATTRS:
        object.__setattr__(result, name, getattr(newer, name))


def _failure_fields(failure: StoredFailure | None) -> dict[str, Any]:
    """Return the fields of a ``TaskResult`` that describe the latest attempt's error."""
    if failure is None:
        return {"errors": []}
    path = failure.class_name.replace(":", ".")
    traceback = failure.traceback or f"{path}: {failure.message}"
    if hasattr(base, "TaskError"):
        return {"errors": [base.TaskError(exception_class_path=path, traceback=traceback)]}
    # The backport 0.7 holds the class itself. Reading a result must not import what a row names.
    module, _, name = path.rpartition(".")
    return {"_exception_class": getattr(sys.modules.get(module), name, RemoteError), "_traceback": traceback}


def _as_datetime(unix_time: float | None) -> datetime | None:
    return None if unix_time is None else datetime.fromtimestamp(unix_time, UTC if settings.USE_TZ else None)
