"""`JobLifecycle`: takes the jobs of a ledger from one status to another, and keeps the lists and the counts in line.

    (new) ─▶ queued ─▶ (held) ─▶ done, failed or cancelled ─▶ (expired)
      │       ▲  ▲       │  │              │
      └─▶ waiting ◀──────┘  └─▶ blocked    └─▶ queued, by an operator's retry

Its methods only stage changes. They expect the records that they need to be loaded.
"""

import math
import os
from collections import defaultdict
from collections.abc import Sequence
from itertools import batched
from typing import TYPE_CHECKING, Any

from ....actors.messages import KEEP_MAX
from ....actors.run_handle import RunStatus
from ...durable.workflows.history.event_log import OVERHEAD, EmittedEvent, EventLog
from ..lookup import address_of, derived_id
from .head import LedgerHead
from .items import PAGE, LedgerItems
from .keys import ALIAS, COUNTED_LISTS, TIMER, JobList, due_in, events_key, just_before, list_key, timer_key
from .lines import BLOCK_MAX, JobLines
from .outgoing import stage_follow_up, stage_wakeup
from .records import BLOCKED, DONE, ENDED, FAILED, QUEUED, WAITING, JobRecord, NewJob, encode

if TYPE_CHECKING:
    from ..function import HostedFunction

STEP_NAME = "run"
"""The name under which a job's attempts and emitted items are shown, as if they were those of a workflow's step."""


class JobLifecycle:
    """The statuses of one ledger's jobs.

    Attributes:
        now: The Unix time of the changes that are being staged.
        changed: The jobs that have ended or emitted since the last write, for those who wait for that.
        ended: Those of them that have just ended.
    """

    def __init__(self, function: HostedFunction, items: LedgerItems, head: LedgerHead, lines: JobLines) -> None:
        self.function = function
        self.items = items
        self.head = head
        self.lines = lines
        self.now = 0.0
        self.changed: list[JobRecord] = []
        self.ended: list[JobRecord] = []
        self._arrivals: list[JobRecord] = []
        self._returns: list[JobRecord] = []
        self._expiring: defaultdict[JobList, dict[str, JobRecord]] = defaultdict(dict)

    # ---- new jobs ----

    def admit(self, new: NewJob) -> JobRecord:
        """Add a job and return it. If its id has a job already, return that one."""
        job = self.items.get(new.id)
        if job is not None and self._has_freed_its_key(job, new):
            self.items.delete(job)
            job = None
        if job is None:
            job = self._create(new)
        if new.parent is not None and job.status not in ENDED:
            self.add_parent(job, new.parent)
        return job

    async def admit_unanswered(self, new: NewJob) -> JobRecord:
        """Like `admit`, for a sent job or a follow-up. Its sender cannot learn that another caller's key has its id."""
        job = self.items.get(new.id)
        if job is not None and new.key is not None and job.key not in (None, new.key) and not job.has_expired(self.now):
            new = new._replace(id=derived_id(new.id, new.key), address=address_of(new.id))
            await self.items.load([new.id])
        return self.admit(new)

    def _has_freed_its_key(self, job: JobRecord, new: NewJob) -> bool:
        """Return whether a job has expired, and `new` is no repetition of its message. A random id is never reused."""
        is_repetition = job.key is None or (bool(new.source) and list(new.source or ()) == list(job.source or ()))
        return job.has_expired(self.now) and not is_repetition

    def _create(self, new: NewJob) -> JobRecord:
        job = JobRecord(new.id, self.now, None, False, new.trace)
        job.caller = new.caller
        job.source = new.source
        job.definition = new.definition
        job.address = new.address
        if new.key is not None:
            job.key = new.key
            job.digest = new.digest
            job.unique_id = os.urandom(16).hex()
        self.add_alias(job)
        delay = self.function.describe_new(job, new, self.now)
        self.items.set_call(job, new.call)
        if delay > 0:
            self.enter(job, WAITING, delay)
        else:
            self.enter(job, QUEUED)
        return job

    def add_alias(self, job: JobRecord) -> None:
        """If a job is not at the key of its id, let its handles find it by its unique id."""
        if job.address is not None and job.unique_id not in (None, job.id):
            self.items.changes[f"{ALIAS}{job.unique_id}"] = job.id.encode()
            self.head.has_aliases = True

    def add_parent(self, job: JobRecord, parent: Sequence[Any]) -> None:
        """Remember a step that waits for a job."""
        if list(parent) not in map(list, job.parents):
            job.parents = [*job.parents, parent]
            self.items.save(job)

    # ---- changes of the status ----

    def enter(self, job: JobRecord, status: RunStatus, seconds: float | None = None) -> None:
        """Give a status to a job that is in no line. A waiting job queues after `seconds`, and an ended one expires."""
        self._unlist(job)
        job.status = status
        job.block = None
        job.due = None if seconds is None else self.now + min(seconds, KEEP_MAX)  # A backoff may be endless.
        self.items.save(job)
        if status == QUEUED:
            self._arrivals.append(job)
            return
        name = job.listed_in
        if name not in COUNTED_LISTS:
            self._expiring[name][job.id] = job
            return
        job.stamp = self.head.new_stamps(self.now)
        self.items.changes[list_key(name, job.stamp)] = encode([job.id])
        self.head.note_listed(name, job.stamp)
        self.head.count(job, 1)
        if status == WAITING:
            self._set_timer(job)

    def _unlist(self, job: JobRecord) -> None:
        """Undo what `enter` has done for a job's present status."""
        if job.status == QUEUED:
            return
        name = job.listed_in
        if name not in COUNTED_LISTS:
            self._expiring[name].pop(job.id, None)
            return
        self.items.changes[list_key(name, job.stamp)] = None
        self.head.count(job, -1)
        if job.status == WAITING:
            assert job.due is not None
            self.items.changes[timer_key(job.due, job.stamp)] = None

    def hand_back(self, job: JobRecord) -> None:
        """Return a job that was held to its former place."""
        self._returns.append(job)

    @property
    def has_returns(self) -> bool:
        """Whether jobs were handed back, and are in their lines only after the next write."""
        return bool(self._returns)

    def end(self, job: JobRecord, status: RunStatus) -> None:
        """End a job that is in no line. One that has failed waits for an operator, or for a caller to get its error."""
        self.enter(job, status, None if status == FAILED else self.function.keep)
        if status != FAILED and not self.function.keeps_arguments:
            self.items.set_call(job, None)
        self.wake_parents(job)
        self.changed.append(job)
        self.ended.append(job)

    def wake_parents(self, job: JobRecord) -> None:
        """Have the workflows that have left memory to wait for a job ask for its outcome."""
        for row, item, must_be_woken in job.parents:
            if must_be_woken:
                stage_wakeup(self.items, self.head, self.now, row, item)

    def finish(self, job: JobRecord, result: bytes, result_stamp: int, follow_ups: Sequence[Sequence[Any]]) -> None:
        """End a job with its result, and enqueue its follow-ups."""
        self.items.set_outcome(job, result, None)
        job.result_stamp = result_stamp
        for function, new in follow_ups:
            stage_follow_up(self.items, self.head, self.now, function, NewJob(*new))
        self.end(job, DONE)

    async def fail(self, job: JobRecord, failure: bytes, error: str) -> None:
        """End a job with an exception, and enqueue its ``on_failure``."""
        self.items.set_outcome(job, failure, error)
        self.end(job, FAILED)
        if self.function.has_on_failure:
            call = await self.items.call_of(job)
            if call is not None and (follow_up := self.function.on_failure_of(job, call)) is not None:
                stage_follow_up(self.items, self.head, self.now, *follow_up)

    def mark_handled(self, job: JobRecord) -> bool:
        """Let a failed job expire, because a caller has got its error. Return whether it had waited for that."""
        if job.listed_in is not JobList.FAILED:
            return False
        self.enter(job, FAILED, self.function.keep)
        return True

    def retry(self, job: JobRecord) -> bool:
        """Queue an ended job again with all its tries, or end a backoff. Return whether that is possible."""
        if job.listed_in is JobList.RETRYING:
            self.enter(job, QUEUED)
            return True
        if job.status not in ENDED or (job.call is None and not job.call_pieces):
            return False
        self.enter(job, QUEUED)
        self.items.set_outcome(job, None, None)
        job.tries = 0
        job.losses = 0
        job.times = ()
        job.starts = ()
        job.failed_on = ()
        return True

    async def withdraw(self, job: JobRecord) -> None:
        """Take a job that is not held out of its line or its list. `enter` or `LedgerItems.delete` must follow."""
        if job.status != QUEUED:
            self._unlist(job)
            job.status = QUEUED
        elif self.head.aside.pop(job.id, None) is not None:
            self.head.waiting_times.remove(job.stamp)
        else:
            self._queue_arrivals()
            await self.lines.remove(job)

    # ---- waiting and blocked jobs ----

    def _set_timer(self, job: JobRecord) -> None:
        assert job.due is not None
        key = timer_key(job.due, job.stamp)
        self.items.changes[key] = job.id.encode()
        self.head.timers_after = min(self.head.timers_after, just_before(key))
        self.head.next_timer = min(self.head.next_timer, due_in(key))

    async def fire_timers(self) -> None:
        """Queue some of the jobs whose waits have ended. This must precede the staging of other timers."""
        head = self.head
        if head.next_timer > self.now:
            return
        timers = await self.items.stored_range(TIMER, head.timers_after, PAGE)
        due = [(key, value.decode()) for key, value in timers if due_in(key) <= self.now]
        await self.items.load(id for _, id in due)
        for key, id in due:
            self.enter(self.items[id], QUEUED)
            head.timers_after = key
        if len(due) < len(timers):
            head.next_timer = due_in(timers[len(due)][0])
        elif len(timers) < PAGE:
            head.next_timer = math.inf

    async def unblock(self, ids: Sequence[str]) -> None:
        """Queue those of some blocked jobs whose arguments fit this node's code."""
        await self.items.load(ids)
        for job in filter(None, map(self.items.get, ids)):
            call = await self.items.call_of(job) if job.status == BLOCKED else None
            if call is not None and self.function.fits(call):
                self.enter(job, QUEUED)
                job.error = None
                job.lacking = ()

    # ---- emitted items ----

    def add_items(self, job: JobRecord, token: int, first: int, items: Sequence[bytes]) -> None:
        """Save the items of an attempt from number `first` on, except those that an earlier report has brought."""
        saved = job.emitted[1] if job.emitted is not None and job.emitted[0] == token else 0
        if new := items[saved - first :]:
            self._add_events(job, token, new)
            job.emitted = token, saved + len(new)

    def restart_items(self, job: JobRecord, token: int) -> None:
        """Tell followers to discard the items of a job's earlier attempt, if it has emitted any."""
        if job.emitted is not None:
            self._add_events(job, token, [None])
            job.emitted = None

    def _add_events(self, job: JobRecord, token: int, items: Sequence[bytes | None]) -> None:
        # Followers read only what is saved, so each event counts as saved by the time that it is added.
        saved = job.events + len(items)
        for _, page in EventLog(EmittedEvent(STEP_NAME, item, token, saved) for item in items).pages(0):
            self.items.changes[events_key(job.id, job.pages)] = page
            job.pages += 1
        job.events = saved
        job.event_bytes += sum(len(item) + OVERHEAD for item in items if item is not None)
        self.items.save(job)
        self.changed.append(job)

    # ---- the write ----

    def _queue_arrivals(self) -> None:
        for job in self._returns:
            self.lines.put_back(job)
        self.lines.add(self._arrivals, self.now)
        self._returns.clear()
        self._arrivals.clear()

    def stage(self) -> None:
        """Put the jobs that have been queued or have ended into their blocks, and add those to the write."""
        self._queue_arrivals()
        self.lines.stage()
        head = self.head
        for name, by_id in self._expiring.items():
            for jobs in batched(by_id.values(), BLOCK_MAX, strict=False):
                first = head.new_stamps(self.now, len(jobs))
                for stamp, job in enumerate(jobs, first):
                    job.stamp = stamp
                self.items.changes[list_key(name, first, len(jobs))] = encode([job.id for job in jobs])
                head.note_listed(name, jobs[-1].stamp)
                expiry = max(job.due or 0.0 for job in jobs)
                head.next_sweep = min(head.next_sweep, expiry + 1)
                head.last_expiry = max(head.last_expiry, expiry)
        self._expiring.clear()
