"""The rows of a node's report about its recent jobs, its schedules, and the jobs that were refused."""

import re
from collections.abc import Iterable, Iterator
from typing import Any

from ...actors.job_target import JOB_HANDLER, KEYED_PREFIX
from ...actors.messages import concurrency_of
from ...discovery.features import JOB_PROCESSES
from ..activation.placement.class_names import stored_name
from ..activation.placement.hosted_classes import HostedClass, HostedClasses
from ..durable.rows.reminder_table import Reminder
from ..durable.workflows.run_queue.ended_jobs import RecentJobs
from ..jobs.definition import defined_jobs
from ..jobs.job_actor import job_of
from ..workers.jobs.job_line import device_of
from .shapes import (
    EndedJobsRow,
    IdleProcesses,
    RefusedJobsRow,
    ScheduleRow,
)
from .wording import clipped, duration

_JOB_ID = re.compile(rf"'({KEYED_PREFIX})?[0-9a-f]{{32}}'\]")
"""The end of an actor's name whose key is the id of a job."""


def job_queues_of(class_names: Iterable[str]) -> list[str]:
    """Return the names of the queues of those classes that are jobs."""
    return sorted(f"{name}.{JOB_HANDLER}" for name in class_names if name in defined_jobs)


def ended_rows(queues: Iterable[RecentJobs], classes: HostedClasses) -> Iterator[EndedJobsRow]:
    """Describe the queues in which jobs have ended recently."""
    for recent in queues:
        class_name, _, handler = recent.queue.rpartition(".")
        actor_class = classes.by_name.get(class_name)
        row: EndedJobsRow = {
            "name": recent.queue,
            "limit": None if actor_class is None else slots_of(classes, actor_class, handler),
            "ended": recent.ended,
            "median_seconds": None if recent.median_seconds is None else round(recent.median_seconds, 3),
        }
        if any(recent.failed):
            row["failed"] = recent.failed
        yield row


def _plain_functions(classes: HostedClasses) -> dict[str, HostedClass]:
    """Return the classes of the plain-function jobs that a node has imported, by the names of their queues."""
    return {
        f"{stored_name(actor_class.actor)}.{JOB_HANDLER}": actor_class
        for actor_class in classes.by_name.values()
        if actor_class.is_plain_job
    }


def slots_of(classes: HostedClasses, actor_class: HostedClass, handler: str = JOB_HANDLER) -> int | None:
    """Return a handler's limit, if this node knows it. With ``concurrency=None``, that is what the hosts can run."""
    if not actor_class.is_here:
        return None
    if actor_class.is_job and job_of(actor_class.actor.cls)._has_slot_per_process:
        return _processes_for(classes, actor_class)
    concurrency = concurrency_of(actor_class.message(handler))
    return None if concurrency is None else concurrency.limit


def _processes_for(classes: HostedClasses, actor_class: HostedClass) -> int:
    """Return the sum of ``job_workers`` over the hosts of a plain function, or how many jobs fit on their devices."""
    workers = [classes.members[node] for node in classes.hosts(actor_class) if node in classes.members]
    if (need := device_of(actor_class)) is not None:
        return sum(need.holders_in(member.placement_labels) for member in workers)
    announced = (member.features.get(JOB_PROCESSES, "") for member in workers)
    return sum(int(count) for count in announced if count.isdecimal())


def idle_processes(count: int, node_id: str, classes: HostedClasses) -> IdleProcesses:
    """Describe a node's free processes, with the queues whose limits could keep jobs from them."""
    queues: list[str] = []
    for name, actor_class in _plain_functions(classes).items():
        if count and node_id in classes.hosts(actor_class) and device_of(actor_class) is None:
            slots = slots_of(classes, actor_class)
            if slots is not None and slots < _processes_for(classes, actor_class):
                queues.append(name)
    return {"count": count, "queues": queues}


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
        if not is_job or message["method"] != JOB_HANDLER:
            continue
        name = f"{class_name}.{JOB_HANDLER}"
        if name not in rows:
            error = clipped(message["error"])
            rows[name] = {"name": name, "count": 0, "is_exact": len(messages) >= total, "error": error}
        rows[name]["count"] += 1
    return list(rows.values())
