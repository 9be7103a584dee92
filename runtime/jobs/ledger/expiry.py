"""`JobExpiry`: removes the jobs that are no longer kept.

Readers ignore a job from its expiry on, so the removal need not be punctual. A *sweep* goes through the entries of the
`EXPIRING_LISTS` that are old enough, a few in each write. A job stays while somebody may still come for it: a
workflow's step that has yet to get its outcome, or a message that could enqueue it a second time.
"""

import math
from typing import TYPE_CHECKING

from ...durable.workflows.history.receipts import waiting_steps
from .head import SECOND
from .keys import EXPIRING_LISTS, JobList, first_stamp_in, list_position
from .lifecycle import JobLifecycle
from .records import JobRecord, decode

if TYPE_CHECKING:
    from ...durable.access.node_store import NodeStore

ENTRIES_AT_ONCE = 8

SWEEPS_PER_KEEP = 24
"""How many sweeps there are at most within the time for which jobs are kept."""

PAUSE_MIN = 5.0
"""The fewest seconds between two sweeps."""

RECHECK = 3600.0
"""The most seconds between two sweeps, while an expired job must stay."""

REPEATED_WITHIN = 86_400.0
"""Seconds for which an actor's outbox is expected to repeat a message whose answer it has missed."""


async def is_awaited(store: NodeStore, job: JobRecord) -> bool:
    """Return whether a workflow's step has yet to get a job's outcome."""
    for row, item, _ in job.parents:
        steps = await waiting_steps(store.item_store(), row, [item])
        if item in steps and ((record := steps[item]) is None or record.is_open):
            return True
    return False


class JobExpiry:
    """The sweeps of one ledger."""

    def __init__(self, jobs: JobLifecycle, store: NodeStore) -> None:
        self._jobs = jobs
        self._store = store
        self._cursors: dict[JobList, str] = {}
        """Where the present sweep goes on in each list that it has not finished."""
        self._has_left_jobs = False

    async def continue_if_due(self, now: float) -> None:
        """Stage the next part of a sweep. `now` is the earliest Unix time that may be right."""
        head = self._jobs.head
        keep = self._jobs.function.keep
        if head.next_sweep > now:
            return
        if not self._cursors:
            latest_stamp = max(int((now - keep) * SECOND), 0)
            self._cursors = {name: list_position(name, latest_stamp) for name in EXPIRING_LISTS}
            self._has_left_jobs = False

        name, after = next(iter(self._cursors.items()))
        entries = await self._jobs.items.stored_range(name, after, ENTRIES_AT_ONCE)
        await self._jobs.items.load(id for _, value in entries for id in decode(value))
        for key, value in entries:
            await self._sweep_entry(key, decode(value), now)
            self._cursors[name] = key
        if len(entries) < ENTRIES_AT_ONCE:
            del self._cursors[name]

        if not self._cursors:
            head.next_sweep = await self._next_sweep(now, keep)

    async def _next_sweep(self, now: float, keep: float) -> float:
        pause = max(keep / SWEEPS_PER_KEEP, PAUSE_MIN)
        if self._jobs.head.last_expiry + pause > now:
            return now + pause
        if self._has_left_jobs:
            return now + max(pause, RECHECK)
        # A deployment may have raised `keep`, so that some entries have not counted as old enough.
        for name in EXPIRING_LISTS:
            entries = await self._jobs.items.stored_range(name, name, 1)
            if entries and entries[0][0] not in self._jobs.items.changes:
                return max(first_stamp_in(entries[0][0]) / SECOND + keep, now + pause)
        return math.inf

    async def _sweep_entry(self, key: str, ids: list[str], now: float) -> None:
        items = self._jobs.items
        is_empty = True
        for stamp, id in enumerate(ids, first_stamp_in(key)):
            job = items.get(id)
            if job is None or job.stamp != stamp or job.ended is None:
                continue  # It was dropped or retried.
            if job.has_expired(now) and not await self._may_be_wanted(job, now):
                items.delete(job)
            else:
                is_empty = False
        if is_empty:
            items.changes[key] = None
        self._has_left_jobs |= not is_empty

    async def _may_be_wanted(self, job: JobRecord, now: float) -> bool:
        if await is_awaited(self._store, job):
            return True
        if job.source is None:
            return False
        if not job.source:
            return now < job.began + REPEATED_WITHIN
        row, item = job.source
        return bool(await self._store.find_items(row, [item]))
