"""The rows of a node's report about its recent jobs, its schedules, and the jobs that were refused."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from ...actors.job_target import KEYED_PREFIX, has_slot_per_process
from ...actors.messages import concurrency_of
from ..activation.placement.class_names import stored_name
from ..durable.workflows.handles.task_names import stored_task_field
from ..durable.workflows.run_queue.slot_counts import processes_for, slots_of
from ..jobs.definition import defined_jobs
from ..workers.jobs.job_line import device_of
from .shapes import (
    EndedJobsRow,
    FailedJobsRow,
    IdleProcesses,
    LostNodeJobRow,
    RefusedJobsRow,
    ScheduleRow,
    WaitingJobsRow,
)
from .wording import clipped, duration

if TYPE_CHECKING:
    from ..activation.placement.hosted_classes import HostedClass, HostedClasses
    from ..durable.rows.reminder_table import Reminder
    from ..durable.workflows.lifecycle.lost_nodes import LostNodeJob
    from ..durable.workflows.run_queue.ended_jobs import RecentJobs

_JOB_HANDLER = "run"
_JOB_ID = re.compile(rf"'({KEYED_PREFIX})?[0-9a-f]{{32}}'\]")
"""The end of an actor's name whose key is the id of a job."""


def job_queues_of(class_names: Iterable[str]) -> list[str]:
    """Return the names of the queues of those classes that are jobs."""
    return sorted(f"{name}.{_JOB_HANDLER}" for name in class_names if name in defined_jobs)


def ended_rows(queues: Iterable[RecentJobs], classes: Mapping[str, HostedClass]) -> Iterator[EndedJobsRow]:
    """Describe the queues in which jobs have ended recently."""
    for recent in queues:
        class_name, _, handler = recent.queue.rpartition(".")
        concurrency = concurrency_of(classes[class_name].message(handler)) if class_name in classes else None
        row: EndedJobsRow = {
            "name": recent.queue,
            "limit": None if concurrency is None else concurrency.limit,
            "ended": recent.ended,
            "median_seconds": None if recent.median_seconds is None else round(recent.median_seconds, 3),
        }
        if any(recent.failed):
            row["failed"] = recent.failed
        yield row


def _plain_functions(classes: HostedClasses) -> dict[str, HostedClass]:
    """Return the classes of the plain-function jobs that a node has imported, by the names of their queues."""
    return {
        f"{stored_name(actor_class.actor)}.{_JOB_HANDLER}": actor_class
        for actor_class in classes.by_name.values()
        if actor_class.is_plain_job
    }


def set_current_limits(rows: Iterable[EndedJobsRow | FailedJobsRow | WaitingJobsRow], classes: HostedClasses) -> None:
    """Give the rows of functions with ``concurrency=None`` the number of slots that these have in the present view."""
    functions = _plain_functions(classes)
    for row in rows:
        actor_class = functions.get(row["name"])
        if actor_class is not None and has_slot_per_process(actor_class.actor.cls):
            row["limit"] = processes_for(classes, actor_class)


def idle_processes(count: int, node_id: str, classes: HostedClasses) -> IdleProcesses:
    """Describe a node's free processes, with the queues whose limits could keep jobs from them."""
    queues: list[str] = []
    for name, actor_class in _plain_functions(classes).items():
        if count and node_id in classes.hosts(actor_class) and device_of(actor_class) is None:
            slots = slots_of(classes, actor_class, _JOB_HANDLER)
            if slots is not None and slots < processes_for(classes, actor_class):
                queues.append(name)
    return {"count": count, "queues": queues}


def lost_node_row(job: LostNodeJob) -> LostNodeJobRow:
    """Describe a job that may be killing its nodes."""
    run, cell = job
    actor = cell.actor_class.actor
    row: LostNodeJobRow = {
        "name": clipped(stored_name(actor)),
        "id": clipped(str(cell.key)),
        "lost_nodes": run.extras.lost_nodes,
    }
    if task := stored_task_field(actor.cls, run.call or run.job_call, cell.store.codec).get("task"):
        row["task"] = clipped(task)
    return row


def schedule_row(job_name: str, reminder: Reminder) -> ScheduleRow:
    """Describe the reminder that enqueues a scheduled job."""
    if reminder.cron is None:
        schedule = f"every {_period(reminder.every or 0.0)}"
    else:
        schedule = f"{reminder.cron.pattern} ({reminder.cron.zone})"
    return {"name": job_name, "schedule": clipped(schedule), "next_at": reminder.due}


def _period(seconds: float) -> str:
    """Return a period in its largest whole unit. `duration` alone would round 90 minutes to 2 hours."""
    for size, unit in ((86_400, "d"), (3600, "h"), (60, "min")):
        if seconds >= size and seconds % size == 0:
            return f"{seconds / size:.0f} {unit}"
    return f"{seconds:.10g} s" if seconds >= 1 else duration(seconds)


def refused_rows(messages: list[dict[str, Any]], total: int) -> list[RefusedJobsRow]:
    """Group the dead-lettered messages that were to enqueue a job. `messages` describes some or all of `total`."""
    rows: dict[str, RefusedJobsRow] = {}
    for message in messages:
        class_name, _, key = message["target"].rpartition("[")
        # The node that delivers an application's messages need not have imported their jobs.
        is_job = class_name in defined_jobs or _JOB_ID.fullmatch(key) is not None
        if not is_job or message["method"] != _JOB_HANDLER:
            continue
        name = f"{class_name}.{_JOB_HANDLER}"
        if name not in rows:
            error = clipped(message["error"])
            rows[name] = {"name": name, "count": 0, "is_exact": len(messages) >= total, "error": error}
        rows[name]["count"] += 1
    return list(rows.values())
