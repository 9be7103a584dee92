"""Adds the jobs of an old row to a ledger's next write."""

from collections.abc import Sequence
from typing import Any

from ringcast.legacy.job_rows import OldJob

from ....actors.job_target import KEYED_PREFIX
from ...durable.rows.reminder_table import Reminder
from ...durable.rows.row_names import actor_of_row
from ..ledger.head import SECOND
from ..ledger.holders import ASIDE_MAX, HAD_ITS_TURN, JobHolders
from ..ledger.keys import events_key, list_key
from ..ledger.lifecycle import JobLifecycle
from ..ledger.outgoing import stage_follow_up
from ..ledger.records import BLOCKED, ENDED, FAILED, QUEUED, WAITING, JobRecord, NewJob, decode, encode
from ..ledger.schedule import JobSchedule
from ..lookup import address_of, derived_id

STAMPS_FOR_OLD_JOBS = 100 * SECOND
"""So many stamps before a ledger's first are left for the jobs that had been queued before."""


class OldJobAdmission:
    """One ledger's side of a transfer.

    Attributes:
        rows_with_slot: Those of the jobs that were running, or about to. They go on before any other job starts.
    """

    def __init__(self, jobs: JobLifecycle, holders: JobHolders, schedule: JobSchedule) -> None:
        self.rows_with_slot: set[str] = set()
        self._jobs = jobs
        self._items = jobs.items
        self._head = jobs.head
        self._holders = holders
        self._schedule = schedule

    async def add_jobs(self, found: Sequence[tuple[str, OldJob]]) -> None:
        """Add jobs, each given with its row. Those that wait queue in their former order."""
        records = [(row, JobRecord.read(old.id, old.record), old) for row, old in found]
        # Of the jobs that have had one key, the one that goes on, or else the latest, is to keep it.
        records.sort(key=lambda one: (one[1].ended is not None, -one[1].stamp if one[1].ended else one[1].stamp))
        await self._items.load(old.id for _, old in found)
        ended: list[JobRecord] = []
        queued: list[JobRecord] = []
        for row, job, old in records:
            if any(other.id == job.id for other in queued):  # It may replace that one, which must be in its line then.
                self._queue(queued)
                queued.clear()
            if await self._choose_id(job, row):
                self._set_values(job, old, row)
                if job.status in ENDED and not old.is_ending:
                    ended.append(job)
                elif not await self._enter(job, old, has_slot=row in self.rows_with_slot):
                    queued.append(job)
        self._queue(queued)
        await self._list_ended([job for job in ended if self._items.get(job.id) is job])

    async def _choose_id(self, job: JobRecord, row: str) -> bool:
        """Give a job an id that is free, or return False if the ledger does better without it.

        Its id is taken if clients have used the same key, or if a rollback has let both releases have the job.
        """
        now = self._jobs.now
        _, actor_key = actor_of_row(row) or ("", row)
        other = self._items.get(job.id)
        if other is not None and job.key is not None and other.key not in (None, job.key):
            other = await self._try_id(job, derived_id(actor_key, job.key))
        is_reused_key = job.id.startswith(KEYED_PREFIX) and other is not None and other.unique_id != job.unique_id
        if other is not None and is_reused_key and not other.has_expired(now):
            if job.has_expired(now) or job.unique_id is None:
                return False
            other = await self._try_id(job, job.unique_id)
        if other is None:
            return True

        is_further = other.status not in ENDED and (job.status in ENDED or job.tries > other.tries)
        is_free = other.has_expired(now) and is_reused_key and not job.has_expired(now)
        if not (is_free or is_further) or other.id in self._holders.grants:
            for parent in job.parents if job.status not in ENDED else ():
                self._jobs.add_parent(other, parent)
            return False
        if job.status in ENDED:
            self._jobs.wake_parents(other)
        job.parents = job.parents or (other.parents if is_further else ())
        await self._jobs.withdraw(other)
        self._items.delete(other)
        self._jobs.changed.append(job)
        return True

    async def _try_id(self, job: JobRecord, id: str) -> JobRecord | None:
        job.id = id
        await self._items.load([id])
        return self._items.get(id)

    def _set_values(self, job: JobRecord, old: OldJob, row: str) -> None:
        items = self._items
        function = self._jobs.function
        _, actor_key = actor_of_row(row) or ("", job.id)
        if actor_key != job.id:
            job.address = address_of(actor_key)
        self._jobs.add_alias(job)
        if old.call is not None:
            function.describe_new(job, NewJob(job.id, old.call), self._jobs.now)
        items.set_call(job, old.call)
        items.set_outcome(job, old.outcome, job.error)
        items.changes.update({events_key(job.id, number): page for number, page in enumerate(old.pages)})
        items.save(job)

    async def _enter(self, job: JobRecord, old: OldJob, *, has_slot: bool) -> bool:
        """Give a job its status, or return False if it belongs into a line."""
        jobs = self._jobs
        status = job.status
        due = job.due
        job.status = QUEUED  # It is in no list yet.
        job.due = None
        if status == FAILED and old.outcome is not None:
            await jobs.fail(job, old.outcome, job.error or "")
        elif status in ENDED:
            jobs.end(job, status)
        elif status == WAITING and due is not None and due > jobs.now:
            jobs.enter(job, WAITING, due - jobs.now)
        elif status == BLOCKED and not (old.call and jobs.function.fits(old.call)):
            jobs.enter(job, BLOCKED)
        elif has_slot and status != BLOCKED and len(self._head.aside) < ASIDE_MAX:
            job.stamp = self._head.new_stamps(jobs.now)
            self._head.waiting_times.add(job.stamp)
            self._head.aside[job.id] = HAD_ITS_TURN
        else:
            job.error = None if status == BLOCKED else job.error
            return False
        return True

    def _queue(self, jobs: list[JobRecord]) -> None:
        """Queue jobs behind those that have moved earlier, and if possible before all that are new in the ledger."""
        head = self._head
        if not jobs:
            return
        first = max(head.last_old_stamp + 1, min(jobs[0].stamp, head.first_stamp - STAMPS_FOR_OLD_JOBS))
        if first + len(jobs) > head.first_stamp:
            self._jobs.lines.add(jobs, self._jobs.now)
        else:
            head.last_old_stamp = first + len(jobs) - 1
            self._jobs.lines.add(jobs, self._jobs.now, first)

    async def _list_ended(self, jobs: list[JobRecord]) -> None:
        """List jobs under the times of their ends. One whose place is taken gets the next that is free."""
        head = self._head
        changes = self._items.changes
        while jobs:
            places: dict[str, JobRecord] = {}
            for job in jobs:
                while (key := list_key(job.listed_in, job.stamp)) in places or key in changes:
                    job.stamp += 1
                places[key] = job
            taken = await self._items.stored(list(places))
            jobs = [places.pop(key) for key in taken]
            for job in jobs:
                job.stamp += 1 + int(job.id[-2:], 16)
            for key, job in places.items():
                changes[key] = encode([job.id])
                head.stamp = max(head.stamp, job.stamp)
                head.note_listed(job.listed_in, job.stamp)
                if job.due is None:
                    head.count(job, 1)
                else:
                    head.next_sweep = min(head.next_sweep, max(job.due, job.stamp / SECOND) + 1)
                    head.last_expiry = max(head.last_expiry, job.due)

    def add_rest(self, parcel: bytes) -> None:
        """Add the follow-ups and the schedule in a parcel."""
        jobs = self._jobs
        _, follow_ups, schedule, scheduled_job = decode(parcel)
        for function, id, call, trace in follow_ups:
            stage_follow_up(self._items, self._head, jobs.now, function, jobs.function.job_in_call(id, call, trace))
        self._head.scheduled_job = scheduled_job or self._head.scheduled_job
        if schedule is not None:
            self._follow_schedule(schedule)

    def _follow_schedule(self, parts: list[Any]) -> None:
        """Take a next time. After a rollback both releases may have one, and the earlier has been served."""
        reminder = Reminder.from_parts(parts)
        if self._schedule.reminder is None or self._schedule.due < reminder.due:
            self._schedule.set(reminder)
