"""`LedgerHead`: the state of a ledger that belongs to no single job. Each write stores it. No I/O and no clock."""

import math
from bisect import bisect_right
from dataclasses import dataclass, field, fields
from operator import attrgetter, itemgetter
from typing import Any, Self

from .keys import TIMER, JobList
from .records import JobRecord, decode, encode

SECOND = 1_000_000
"""In stamps."""

PERIODS_MAX = 32


@dataclass(slots=True)
class JobHolder:
    """A node that has asked for jobs.

    Attributes:
        incarnation: That of the node. Its jobs are released when the view no longer has it.
        lineage: That of the node's view at its latest request.
        view: The number of that view.
        sequence: The number of that request.
        jobs: The id of each job that it holds, by the *token* of the grant. That is the stamp of the grant.
        cancelled: The tokens of those that are cancelled.
    """

    incarnation: int
    lineage: str = ""
    view: int = 0
    sequence: int = 0
    jobs: dict[int, str] = field(default_factory=dict[int, str])
    cancelled: list[int] = field(default_factory=list[int])


class WaitingTimes:
    """Counts the queued jobs by the period in which they were queued, to tell how long the oldest has waited.

    A period begins as a second. Old ones are merged, so the answer is too high by a small part of the age at most.
    """

    def __init__(self, periods: list[list[int]]) -> None:
        self.periods = periods
        """The first stamp and the number of jobs of each, the oldest first."""

    @property
    def total(self) -> int:
        """The number of queued jobs."""
        return sum(count for _, count in self.periods)

    def oldest_wait(self, now: float) -> float:
        """Return the seconds for which the oldest job has waited, or 0."""
        return max(now - self.periods[0][0] / SECOND, 0.0) if self.periods else 0.0

    def add(self, stamp: int) -> None:
        """Count a job."""
        periods = self.periods
        position = bisect_right(periods, stamp, key=itemgetter(0))
        is_among_others = 0 < position < len(periods)
        if is_among_others or (position and stamp < periods[position - 1][0] + SECOND):
            periods[position - 1][1] += 1
            return
        periods.insert(position, [stamp, 1])
        if len(periods) > PERIODS_MAX:
            self._merge_closest()

    def remove(self, stamp: int) -> None:
        """Stop counting a job."""
        position = bisect_right(self.periods, stamp, key=itemgetter(0)) - 1
        self.periods[position][1] -= 1
        if not self.periods[position][1]:
            del self.periods[position]

    def _merge_closest(self) -> None:
        periods = self.periods
        newest = periods[-1][0]

        def error_of_merging(position: int) -> float:
            return (periods[position + 2][0] - periods[position][0]) / (newest - periods[position][0])

        position = min(range(len(periods) - 2), key=error_of_merging)
        periods[position][1] += periods.pop(position + 1)[1]


@dataclass(slots=True)
class LedgerHead:
    """The item `keys.HEAD`.

    Attributes:
        stamp: The latest stamp.
        is_paused: Whether an operator has paused the queue.
        holders: By the node's id.
        aside: The queued jobs that have left their lines, because not every node may run them. Each has the Unix time
            from which it is less particular.
        waiting_times: The jobs that are queued and not held.
        counts: The size of each of the `COUNTED_LISTS` that has jobs.
        timers_after: A key before the first timer. A read from there passes no deleted entries.
        next_timer: The Unix time at which that timer fires, or an earlier one.
        next_sweep: The Unix time at which expired jobs are removed next.
        last_expiry: The Unix time at which the last of the ended jobs expires.
        outgoing: The number of items that wait for each target.
        schedule: The stored form of the `Reminder` for the next scheduled job.
        scheduled_job: The id of the latest scheduled job.
        causes: For the lists of retrying and of failed jobs, by the class of the exception: the number of jobs, the
            stamp since which there have been any, and the id of the latest, unless that has left.
        old_rows: The rows of an earlier release that jobs are moving from or to; see `migration.row_transfer`.
        has_old_pause: Whether the function's former queue was paused at the last look.
        old_ids_until: The Unix time until which such rows may have jobs that no search finds.
        has_aliases: Whether it has had an item `keys.ALIAS`.
        first_stamp: The first that it has taken. Migrated jobs queue with earlier ones.
        last_old_stamp: The latest of those.
        newest: For each list that has had jobs, except the queued ones, a stamp that none of its jobs exceeds.
    """

    stamp: int = 0
    is_paused: bool = False
    holders: dict[str, JobHolder] = field(default_factory=dict[str, JobHolder])
    aside: dict[str, float] = field(default_factory=dict[str, float])
    waiting_times: WaitingTimes = field(default_factory=lambda: WaitingTimes([]))
    counts: dict[str, int] = field(default_factory=dict[str, int])
    timers_after: str = TIMER
    next_timer: float = math.inf
    next_sweep: float = math.inf
    last_expiry: float = 0.0
    outgoing: dict[str, int] = field(default_factory=dict[str, int])
    schedule: list[Any] | None = None
    scheduled_job: str | None = None
    causes: dict[str, dict[str, list[Any]]] = field(default_factory=dict[str, dict[str, list[Any]]])
    old_rows: dict[str, int] = field(default_factory=dict[str, int])
    has_old_pause: bool = False
    old_ids_until: float = 0.0
    has_aliases: bool = False
    first_stamp: int = 0
    last_old_stamp: int = 0
    newest: dict[str, int] = field(default_factory=dict[str, int])

    @classmethod
    def read(cls, value: bytes | None) -> Self:
        """Decode the item, which a ledger lacks until its first write."""
        if value is None:
            return cls()
        stamp, is_paused, stored_holders, aside, periods, *rest = decode(value)
        holders = {node: JobHolder(*parts) for node, parts in stored_holders.items()}
        return cls(stamp, is_paused, holders, aside, WaitingTimes(periods), *rest)

    def encoded(self) -> bytes:
        """Return the value of the item."""
        stamp, is_paused, _, aside, _, *rest = _head_fields(self)
        holders = {node: _holder_fields(holder) for node, holder in self.holders.items()}
        return encode((stamp, is_paused, holders, aside, self.waiting_times.periods, *rest))

    @property
    def has_open_jobs(self) -> bool:
        """Whether any job or follow-up has yet to run."""
        if self.waiting_times.periods or self.outgoing or self.counts.keys() - {JobList.FAILED}:
            return True
        return any(holder.jobs for holder in self.holders.values())

    def new_stamps(self, now: float, count: int = 1) -> int:
        """Take consecutive stamps at a Unix time, and return the first."""
        first = max(self.stamp + 1, int(now * SECOND))
        if not self.stamp:
            self.first_stamp = first
        self.stamp = first + count - 1
        return first

    def note_listed(self, name: JobList, stamp: int) -> None:
        """Note that a list has got a job with this stamp."""
        self.newest[name] = max(self.newest.get(name, 0), stamp)

    def count(self, job: JobRecord, change: int) -> None:
        """Count a job that enters or leaves one of the `COUNTED_LISTS`. Its error must not change in between."""
        name = job.listed_in
        add_count(self.counts, name, change)
        if name in (JobList.RETRYING, JobList.FAILED):
            causes = self.causes.setdefault(name, {})
            tally = causes.setdefault(job.exception, [0, job.stamp, ""])
            tally[0] += change
            if change > 0:
                tally[2] = job.id
            elif tally[2] == job.id:
                tally[2] = ""
            if tally[0] <= 0:
                del causes[job.exception]

    def grants(self) -> dict[str, tuple[str, int]]:
        """Return the node and the token of each job that is held, by its id."""
        return {id: (node, token) for node, holder in self.holders.items() for token, id in holder.jobs.items()}


_holder_fields = attrgetter(*(one.name for one in fields(JobHolder)))
_head_fields = attrgetter(*(one.name for one in fields(LedgerHead)))


def add_count(counts: dict[str, int], name: str, change: int) -> None:
    """Change a count, and leave none that is 0."""
    counts[name] = counts.get(name, 0) + change
    if not counts[name]:
        del counts[name]
