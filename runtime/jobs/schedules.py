"""Runs the jobs that have a ``schedule``.

A schedule is a reminder of one actor of the job's class, so each of its times fires once in the cluster. The node that
owns that actor sets or removes the reminder as its own code says. During a deployment that may be an old or a new node,
and afterwards it is a new one. A node that does not host the job never owns the actor.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Iterator
from typing import TYPE_CHECKING, cast

from ringcast.errors import NOT_SENT, CallError, ConfigError, RingcastError

from ...actors.job_target import SCHEDULE, has_schedule
from ...actors.naming import travels_by_value
from ...actors.run_handle import RunHandle, start
from ..activation.context.activation_context import cell_of
from ..durable.outbox.receiver import local_cell
from ..durable.rows.work import Work
from .definition import AnyJob, defined_jobs
from .job_actor import JobActor

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..activation.placement.hosted_classes import HostedClass
    from ..durable.access.node_store import NodeStore
    from ..durable.durable_cell import DurableCell
    from ..durable.rows.reminder_table import Reminder


CHECK_INTERVAL = 30.0
"""Seconds between two checks of a node that keeps a schedule. They restore one whose actor was erased."""

RETRY_INTERVAL = 2.0


async def enqueue_scheduled(actor: JobActor) -> None:
    """In the turn of a tick, enqueue a job unless the previous one has not ended."""
    job = _latest_definition(actor)
    context = actor.context
    if job._schedule is None:  # The tick has come before this node's first check.
        await store_schedule(actor)
    elif await _has_unfinished_job(actor):
        context.log.warning("a scheduled job is skipped, because the previous one has not ended", id=actor.state)
    else:
        message = job._to_send(context.ref, {})
        await context.send(message.method)
        actor.state = message.id


async def enqueue_now(host: Host, actor_class: HostedClass) -> str:
    """Enqueue a scheduled job for an operator, and return its id. Like any that is enqueued, it changes no schedule."""
    if not (actor_class.is_here and has_schedule(actor_class.actor.cls)):
        raise CallError(f"{actor_class.name} is no job with a schedule on node {host.node_id}", certainty=NOT_SENT)
    job = cast("type[JobActor]", actor_class.actor.cls).__ringcast_job__
    message = job._to_ask(host.classes.ref, {}, job._new_id())
    await start(message.method)
    return message.id


def _latest_definition(actor: JobActor) -> AnyJob:
    """Return an actor's job. If a notebook has defined that again, the reminder still wakes the earlier class too."""
    job = actor.__ringcast_job__
    return defined_jobs.get(job.name, job) if travels_by_value(job.actor_class) else job


async def _has_unfinished_job(actor: JobActor) -> bool:
    if actor.state is None:
        return False
    outbox = cast("DurableCell", cell_of(actor)).outbox
    if outbox is not None and outbox.waiting:  # It has not been delivered, so it has no status yet.
        return True
    previous = _latest_definition(actor)._to_ask(actor.context.ref, {}, actor.state)
    return await RunHandle(previous.method, previous.id).status() not in (None, "done", "failed", "cancelled")


async def store_schedule(actor: JobActor) -> None:
    """Make the reminder match this node's code, in the open transaction. An unchanged one needs no write."""
    schedule = _latest_definition(actor)._schedule
    if schedule is not None:
        await actor.context.remind(SCHEDULE, schedule, actor.tick)
    elif await _has_unfinished_job(actor):
        await actor.context.forget(SCHEDULE)  # The job's id stays, because the next owner may have a schedule.
    else:
        await actor.context.delete_state()


class JobSchedules:
    """Stores the schedules of the jobs whose scheduling actors belong to this node."""

    def __init__(self, host: Host, store: NodeStore, *, hosts_by_value: bool) -> None:
        self._hosts_by_value = hosts_by_value
        self._host = host
        self._store = store
        self._has_news = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        self._settled: set[str] = set()
        """The jobs that need no further check until there is news."""
        self._stored: dict[HostedClass, Reminder | None] = {}
        """The reminder of each job that this node has checked, as of its last check."""

    def upcoming(self) -> Iterator[tuple[str, Reminder]]:
        """Yield the name and the reminder of each job whose schedule this node keeps. This reads no store."""
        host = self._host
        now = host.wall_clock.now()
        for actor_class, reminder in self._stored.items():
            cell = cast("DurableCell | None", actor_class.cells.get(SCHEDULE))
            if cell is not None and cell.actor is not None:
                reminder = cell.reminders.known.get(SCHEDULE)
            elif reminder is not None and reminder.due <= now:
                reminder = reminder.after(now)  # The actor has ticked and left memory since the last check.
            if reminder is not None and host.classes.owner_or_none(actor_class, SCHEDULE) == host.node_id:
                yield actor_class.name, reminder

    def has_unchecked_schedule(self) -> bool:
        """Return whether a schedule is up to this node, which has not yet made sure that it is stored."""
        classes = self._host.classes
        for name, job in defined_jobs.copy().items():
            if job._schedule is None or name not in self._store.hosted_names:
                continue
            actor_class = classes.named(name)
            is_owner = classes.owner_or_none(actor_class, SCHEDULE) == self._host.node_id
            if is_owner and actor_class not in self._stored:
                return True
        return False

    def check_soon(self) -> None:
        """Check all jobs, because the node has started, the members have changed, or a class was defined."""
        host = self._host
        if not defined_jobs or host.router.stopped is not None or host.is_leaving:
            return
        self._has_news.set()
        if self._task is None:
            self._task = host.background(self._keep_checking())

    async def _keep_checking(self) -> None:
        while not self._host.is_leaving:
            if self._has_news.is_set():
                self._has_news.clear()
                self._settled.clear()
            pause = await self._check_all()
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(pause):
                    await self._has_news.wait()

    async def _check_all(self) -> float | None:
        """Check each job once. Return the seconds until the next check, or None if only news calls for one."""
        pauses: list[float] = []
        for name, job in sorted(defined_jobs.copy().items()):
            if name in self._settled or self._host.is_leaving:
                continue
            try:
                keeps_schedule = await self._check(job)
            except RingcastError as error:
                if job._schedule is not None and not self._has_news.is_set():  # A move is no reason for a warning.
                    self._host.log.warning("a job's schedule could not be checked yet", job=name, error=str(error))
                pauses.append(RETRY_INTERVAL)
                continue
            if keeps_schedule:
                pauses.append(CHECK_INTERVAL)
            else:
                self._settled.add(name)
        return min(pauses, default=None)

    async def _check(self, job: AnyJob) -> bool:
        """Store a job's schedule if that is up to this node. Return whether it may have one to keep."""
        classes = self._host.classes
        is_scheduled = job._schedule is not None
        if job.name in self._store.hosted_names:
            actor_class = classes.named(job.name)
            is_owner = classes.owner_or_none(actor_class, SCHEDULE) == self._host.node_id
            if is_owner and (is_scheduled or await self._has_reminder(actor_class)):
                await self._update(actor_class)
            return is_scheduled
        if is_scheduled and self._hosts_by_value and travels_by_value(job.actor_class):
            # The owner may not know a notebook's job. A message takes the class along.
            await classes.ref(job.actor_class, SCHEDULE).reschedule()
        return False

    async def _has_reminder(self, actor_class: HostedClass) -> bool:
        """Read whether a schedule is stored. An activation would create a row for each job that never had one."""
        try:
            store = await self._store.index_store_for(actor_class.actor)
        except ConfigError:
            return False  # A custom store may be unable to read rows. The next tick then removes the reminder.
        rows = await store.read_rows([self._store.row_of(actor_class.actor, SCHEDULE)], "")
        return any(Work.REMINDERS in self._store.work_in(row.payload) for row in rows)

    async def _update(self, actor_class: HostedClass) -> None:
        cell = cast("DurableCell", local_cell(self._host, actor_class, SCHEDULE))
        why_not_saved = await cell.maintenance.run(lambda: store_schedule(cast("JobActor", cell.actor)))
        if why_not_saved is not None:
            raise CallError(why_not_saved)
        self._stored[actor_class] = cell.reminders.known.get(SCHEDULE)
