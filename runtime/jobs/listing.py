"""`JobListing`: lists and finds the jobs of one function. It reads the store, and needs neither the owner nor the code.

Jobs are in the order of their stamps, the newest first. So a job moves to the front whenever its status changes, except
when it starts, and a listing that is under way does not meet it again.
"""

import contextlib
import heapq
import math
from collections.abc import AsyncIterator, Iterable, Sequence
from typing import TYPE_CHECKING, NamedTuple
from uuid import UUID

from ringcast.errors import StoreError

from ...actors.job_target import JOB_HANDLER, KEYED_PREFIX
from ..durable.workflows.handles.listing import (
    PAGE,
    SEARCHED,
    STATUSES,
    FoundRun,
    gather_outside_turn,
    run_cursor,
    take,
)
from ..durable.workflows.history.keys import id_of
from ..durable.workflows.history.selector import RunSelector
from .found_job import FoundJob
from .function import group_digest
from .ledger.head import SECOND, LedgerHead
from .ledger.items import LedgerItems
from .ledger.keys import COUNTED_LISTS, RECORD, JobList, first_stamp_in, is_job_id, list_position
from .ledger.lines import BLOCK_MAX
from .ledger.records import QUEUED, WAITING, JobRecord, decode

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..durable.access.node_store import NodeStore

_LISTS: dict[str, Sequence[JobList]] = {
    "queued": [JobList.QUEUED],
    "running": [],
    "waiting": [JobList.DELAYED, JobList.RETRYING],
    "blocked": [JobList.BLOCKED],
    "failed": [JobList.FAILED, JobList.HANDLED],
    "done": [JobList.DONE],
    "cancelled": [JobList.CANCELLED],
}

_OLDEST = 16**14 - 1

_FIRST_ENTRIES = 4
"""The entries in the first read of a list. That may reach into the large items behind it."""


class _Entry(NamedTuple):
    """A job that a list names. The `age` is its inverted stamp, so that the newest sorts first."""

    age: int
    id: str
    function: str = ""

    @property
    def place(self) -> str:
        """Its position in a listing, in the form that the runs of workflows have."""
        return f"{self.age:014x}{self.id.removeprefix(KEYED_PREFIX)}"


class _Source(NamedTuple):
    """Sorted entries. None has less than `least_age`, so a listing that ends before that need not read them."""

    entries: AsyncIterator[_Entry]
    least_age: int = 0


def place_of(job: JobRecord) -> str:
    """Return a job's position in a listing."""
    return _Entry(_OLDEST - job.stamp, job.id).place


def ids_of(job: JobRecord) -> tuple[str, str]:
    """Return the `FoundRun.id` and the `FoundRun.unique_id` of a job."""
    # An id that comes from a key is used again once its job has expired.
    unique_id = (
        job.unique_id if job.unique_id and job.id.startswith(KEYED_PREFIX) else job.id.removeprefix(KEYED_PREFIX)
    )
    return id_of(unique_id, job.key), unique_id


def matches(selector: RunSelector, job: FoundJob, *, is_loose: bool = False) -> bool:
    """Return whether a job meets all conditions of a selector. See `RunIndex.select` for `is_loose`."""
    record = job.record
    if is_loose and selector.error is not None:
        if not any(map(selector.is_mentioned_in, filter(None, (record.final_error, record.error)))):
            return False
        selector = selector._replace(error=None)
    error = record.error if record.status == WAITING and selector.includes_attempts else record.final_error
    return (
        selector.matches_start(JOB_HANDLER, record.began)
        and selector.matches_state(job.status, error, has_ended=record.ended is not None)
        and (selector.group is None or record.group in map(group_digest, _groups_shown_as(selector.group)))
    )


def _groups_shown_as(text: str) -> list[object]:
    """Return the values of ``group_by`` that an operator may mean. A record has only the digest of its own."""
    groups: list[object] = [text]
    for parse in (int, UUID):
        with contextlib.suppress(ValueError):
            groups.append(parse(text))
    return groups


class JobListing:
    """The stored jobs of one function. Each method reads them anew."""

    def __init__(self, host: Host, store: NodeStore, function: str) -> None:
        """`function` is the stored name."""
        self.function = function
        self.items = LedgerItems(store, function)
        self._host = host
        self._store = store

    async def head(self) -> LedgerHead:
        """Read the ledger's head."""
        await self._store.opened()
        return await self.items.head()

    def running(self, head: LedgerHead) -> dict[str, tuple[str, int]]:
        """Return those of a head's `LedgerHead.grants` whose holders are members. The others count as queued."""
        members = self._host.members
        return {
            id: (node, token)
            for id, (node, token) in head.grants().items()
            if node in members and members[node].incarnation == head.holders[node].incarnation
        }

    # ---- listing ----

    async def runs(self, status: str | None, place: str, limit: int | None) -> AsyncIterator[FoundRun]:
        """Yield the results of `Node.runs`; see `newest_jobs`."""
        async for _, job in newest_jobs([self], status, place, limit):
            record = job.record
            error = record.final_error
            cursor = run_cursor(self.function, place_of(record))
            yield FoundRun(
                record.id, JOB_HANDLER, *ids_of(record), job.status, record.began, record.ended, error, cursor
            )

    async def pages_in(self, head: LedgerHead, name: JobList, size: int) -> AsyncIterator[list[FoundJob]]:
        """Yield the jobs of one list, the newest first. The pages begin at `size`, and grow."""
        named = [id for _, _, id in head.causes.get(name, {}).values() if id]
        if len(named) == head.counts.get(name):  # The head names them all, which saves a read.
            records = [job for job in await self._records(named) if job.listed_in is name]
            yield [FoundJob(job, None) for job in sorted(records, key=place_of)]
            return
        entries = self._entries_in(name, _OLDEST)
        while _may_have_jobs(head, name) and (page := await take(entries, size)):
            yield await self._read_entries(head, page)
            size = min(8 * size, PAGE)

    async def select(
        self, selector: RunSelector, place: str, *, is_loose: bool = False, placed_since: float = 0.0
    ) -> tuple[list[FoundJob], str | None]:
        """Look for the jobs that match a selector, among the next `PAGE` entries after `place`. Return as `search`.

        The search ends at the first job that has got its status before the Unix time `placed_since`.
        """
        head = await self.head()
        # A job's stamp is never before its beginning.
        greatest_age = _OLDEST - (max(selector.since or 0.0, placed_since) * SECOND - 1)
        entries = _merged(self._sources(head, selector, place), place)
        page = [one for one in await take(entries, PAGE) if one.age <= greatest_age]
        jobs = [job for job in await self._read_entries(head, page) if matches(selector, job, is_loose=is_loose)]
        return jobs, page[-1].place if len(page) == PAGE else None

    async def search(self, id: str, place: str) -> tuple[list[FoundJob], str | None]:
        """Look for jobs with this id or unique id, among the next `SEARCHED` entries after `place`.

        Returns:
            Those jobs, and the place from which to continue the search, or None if it has reached the end.
        """
        if not place and is_job_id(id) and (jobs := await self.with_ids([id])):
            return jobs, None
        head = await self.head()
        if not (is_job_id(id) or head.has_aliases):  # Only a job with an alias has a key that its caller has spelled.
            return [], None
        page = await take(_merged(self._sources(head, RunSelector(), place), place), SEARCHED)
        # Only a job with an idempotency key has other ids than that under which it is stored.
        jobs = await self._read_entries(head, [one for one in page if one.id.startswith(KEYED_PREFIX)])
        return [job for job in jobs if id in ids_of(job.record)], page[-1].place if len(page) == SEARCHED else None

    async def with_ids(self, ids: Iterable[str]) -> list[FoundJob]:
        """Return the jobs that are stored under some ids, and have not expired."""
        await self._store.opened()
        records = await self._records(ids)
        running = self.running(await self.head()) if any(job.status == QUEUED for job in records) else {}
        return [_found(job, running) for job in records]

    # ---- reading ----

    async def _records(self, ids: Iterable[str]) -> list[JobRecord]:
        keys = [RECORD + id for id in ids]
        values = await self.items.stored(keys)
        now = self._host.wall_clock.earliest()
        records = (JobRecord.read(key.removeprefix(RECORD), values[key]) for key in keys if key in values)
        return [job for job in records if not job.has_expired(now)]

    async def _read_entries(self, head: LedgerHead, entries: list[_Entry]) -> list[FoundJob]:
        """Return the jobs of some entries, except for those that have got another stamp since."""
        records = {job.id: job for job in await self._records(entry.id for entry in entries)}
        running = self.running(head)
        jobs = ((entry.age, records.get(entry.id)) for entry in entries)
        return [_found(job, running) for age, job in jobs if job is not None and job.stamp == _OLDEST - age]

    def _sources(self, head: LedgerHead, selector: RunSelector, place: str) -> list[_Source]:
        """Return the sources of the entries after a place that may have one of a selector's statuses."""
        statuses = selector.statuses or (["failed"] if selector.is_dead_lettered else STATUSES)
        names = {name for status in statuses for name in _LISTS.get(status, ()) if _may_have_jobs(head, name)}
        if selector.is_dead_lettered:
            names &= {JobList.FAILED}
        latest_stamp = _OLDEST - int(place[:14] or "0", 16)
        sources = [
            _Source(self._entries_in(name, latest_stamp), _OLDEST - head.newest.get(name, _OLDEST))
            for name in sorted(names)
        ]
        return [*sources, _Source(self._entries_of_head(head, statuses))]

    async def _entries_of_head(self, head: LedgerHead, statuses: Sequence[str]) -> AsyncIterator[_Entry]:
        """Yield the jobs that have left their lines, and are held or aside."""
        running = self.running(head)
        ids = [id for id in (*head.grants(), *head.aside) if ("running" if id in running else QUEUED) in statuses]
        for entry in sorted(_Entry(_OLDEST - job.stamp, job.id, self.function) for job in await self._records(ids)):
            yield entry

    async def _entries_in(self, name: JobList, latest_stamp: int) -> AsyncIterator[_Entry]:
        # A job that was handed back has an entry of its own, among the stamps of its former block.
        overlap = BLOCK_MAX if name is JobList.QUEUED else 0
        pending: list[_Entry] = []
        after = list_position(name, latest_stamp)
        size = _FIRST_ENTRIES
        while True:
            items = await self.items.stored_range(name, after, size)
            for key, value in items:
                stamped = enumerate(decode(value), first_stamp_in(key))
                pending += (_Entry(_OLDEST - stamp, id, self.function) for stamp, id in stamped)
                after = key
            is_last = len(items) < size
            certain_age = math.inf if is_last else _OLDEST - first_stamp_in(after) - overlap
            heapq.heapify(pending)
            while pending and pending[0].age <= certain_age:
                yield heapq.heappop(pending)
            if is_last:
                return
            size = min(4 * size, PAGE)


async def newest_jobs(
    listings: Sequence[JobListing], status: str | None, place: str, limit: int | None
) -> AsyncIterator[tuple[str, FoundJob]]:
    """Yield at most `limit` jobs of a `status`, or of any, that follow a `place`. "" is before all jobs.

    Each comes with the name of its function. Only the records of these jobs are read.
    """
    statuses = STATUSES if status is None else [status]
    left = math.inf if limit is None else limit
    try:
        heads = dict(zip(listings, await gather_outside_turn(one.head() for one in listings), strict=True))
        sources = [source for one, head in heads.items() for source in one._sources(head, RunSelector(statuses), place)]
        entries = _merged(sources, place)
        while left and (page := await take(entries, int(min(left, PAGE)))):
            jobs: list[tuple[str, FoundJob]] = []
            for one, head in heads.items():
                own = await one._read_entries(head, [entry for entry in page if entry.function == one.function])
                jobs += ((one.function, job) for job in own if job.status in statuses)
            left -= len(jobs)
            for found in sorted(jobs, key=lambda found: place_of(found[1].record)):
                yield found
    except StoreError as error:
        error.is_transient = True  # A listing changes nothing, so it can always be tried again.
        raise


async def _merged(sources: Sequence[_Source], place: str) -> AsyncIterator[_Entry]:
    """Yield the entries of some sources that follow a place, each once."""
    # An entry without an id stands for a source that has not been read yet.
    unread = [_Entry(source.least_age, "") for source in sources]
    fronts = [(entry.place, number, entry) for number, entry in enumerate(unread)]
    heapq.heapify(fronts)
    while fronts:
        _, number, entry = heapq.heappop(fronts)
        if entry.id and entry.place > place:
            place = entry.place
            yield entry
        if (following := await anext(sources[number].entries, None)) is not None:
            heapq.heappush(fronts, (following.place, number, following))


def _may_have_jobs(head: LedgerHead, name: JobList) -> bool:
    if name is JobList.QUEUED:
        return bool(head.waiting_times.periods)
    return name in head.counts if name in COUNTED_LISTS else name in head.newest


def _found(job: JobRecord, running: dict[str, tuple[str, int]]) -> FoundJob:
    """Return a job with its grant, unless that has ended since the head was read."""
    grant = running.get(job.id)
    return FoundJob(job, grant if grant is not None and job.status == QUEUED and job.stamp < grant[1] else None)
