"""`JobLines`: the queued jobs of one function, in one line for each group. The groups take turns.

The jobs that one write queues with the same group and priority form a *block*, which is one item. So a burst costs few
changes of rows beyond its records. Each block has a twin in `JobList.QUEUED`, and the two are deleted together.

Only the front of a line is in memory. The rest is read from a key behind the deleted blocks, because PostgreSQL keeps
those in its index until a vacuum.
"""

import asyncio
from bisect import insort
from collections import Counter, OrderedDict, defaultdict
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from itertools import batched
from operator import attrgetter

from .head import LedgerHead
from .items import LedgerItems
from .keys import GROUP, NO_GROUP, JobList, block_key, just_before, line_prefix, list_key
from .records import JobRecord, decode, encode

BLOCK_MAX = 64
"""The most jobs in a block. What is left of one is written again with each start."""

IDS_CACHED = 8192
"""The most jobs in the fronts of all lines together, between two writes."""

LINES_READ_AHEAD = 16
"""With more lines than this, no more is read than is needed at once."""


@dataclass(slots=True)
class _Block:
    """`twin` is the key of its entry in the list of queued jobs, and `ids` has those that are left, in order."""

    key: str
    twin: str
    ids: list[str]


@dataclass(slots=True)
class _Line:
    """A group with `size` jobs. All its blocks up to the key `known` are in `front`, and have `cached` jobs."""

    size: int
    known: str
    front: list[_Block] = field(default_factory=list[_Block])
    cached: int = 0

    @property
    def start(self) -> str:
        """A key before its first block."""
        return just_before(self.front[0].key) if self.front else self.known


class JobLines:
    """The lines of one ledger. Between two writes, all calls of `take` must precede the other changes."""

    def __init__(self, items: LedgerItems, head: LedgerHead, groups: Iterable[tuple[str, bytes]]) -> None:
        """`groups` are the stored items of the lines."""
        self._items = items
        self._head = head
        self._lines = OrderedDict((key.removeprefix(GROUP), _Line(*decode(value))) for key, value in groups)
        self._changed_blocks: dict[str, _Block] = {}
        self._changed_groups: dict[str, None] = {}
        self._cached: dict[str, _Line] = {}
        """The lines that may have a front."""
        self._cached_jobs = 0

    def sizes(self) -> dict[str, int]:
        """Return the number of jobs in each line, by the digest of its group."""
        return {group: line.size for group, line in self._lines.items()}

    def available(self, held: Counter[str], per_group: int | None, most: int) -> int:
        """Return how many jobs `take` would find, up to `most`. `held` counts the running jobs of each group."""
        count = 0
        for group, line in self._lines.items():
            if count >= most:
                break
            count += (
                line.size if per_group is None or group == NO_GROUP else min(line.size, max(per_group - held[group], 0))
            )
        return min(count, most)

    # ---- joining a line ----

    def add(self, jobs: Iterable[JobRecord], now: float, unused_stamp: int | None = None) -> None:
        """Queue jobs behind the others of their groups and priorities, and give them their stamps.

        With `unused_stamp`, those begin there instead, and so may come before others.
        """
        by_rank: defaultdict[tuple[str, int], list[JobRecord]] = defaultdict(list)
        for job in jobs:
            by_rank[job.group, job.priority].append(job)
        for ranked in by_rank.values():
            for block in batched(ranked, BLOCK_MAX, strict=False):
                if unused_stamp is None:
                    first = self._head.new_stamps(now, len(block))
                else:
                    first = unused_stamp
                    unused_stamp += len(block)
                for stamp, job in enumerate(block, first):
                    job.stamp = stamp
                    self._head.waiting_times.add(stamp)
                self._add_block(block)

    def put_back(self, job: JobRecord) -> None:
        """Return a job that was taken to its former place."""
        self._head.waiting_times.add(job.stamp)
        self._add_block([job])

    def _add_block(self, jobs: Sequence[JobRecord]) -> None:
        first = jobs[0]
        last = jobs[-1]
        for job in jobs:
            job.block = first.stamp, last.stamp
            self._items.save(job)
        key = block_key(first.group, first.priority, last.stamp)
        block = _Block(key, list_key(JobList.QUEUED, first.stamp, len(jobs)), [job.id for job in jobs])
        self._items.changes[block.twin] = encode(block.ids)
        self._changed_blocks[key] = block
        self._changed_groups[first.group] = None

        line = self._lines.get(first.group)
        if line is None:
            line = self._lines[first.group] = _Line(0, key)
        if key <= line.known or line.cached == line.size:
            insort(line.front, block, key=attrgetter("key"))
            line.known = max(line.known, key)
            self._count_cached(first.group, line, len(jobs))
        line.size += len(jobs)

    def _count_cached(self, group: str, line: _Line, change: int) -> None:
        line.cached += change
        self._cached_jobs += change
        self._cached[group] = line

    # ---- leaving a line ----

    async def take(self, count: int, held: Counter[str], per_group: int | None) -> list[JobRecord]:
        """Remove and return up to `count` jobs. They still count among the head's `waiting_times`."""
        turns: list[tuple[str, _Line]] = []
        wanted = Counter[str]()

        def has_room(group: str) -> bool:
            return per_group is None or group == NO_GROUP or held[group] + wanted[group] < per_group

        while len(turns) < count and (group := next(filter(has_room, self._lines), None)) is not None:
            line = self._lines.pop(group)
            line.size -= 1
            if line.size:
                self._lines[group] = line
            wanted[group] += 1
            turns.append((group, line))

        served = dict(turns)
        reads = [
            self._read_front(group, line, wanted[group])
            for group, line in served.items()
            if line.cached < wanted[group]
        ]
        if reads:
            await (reads[0] if len(reads) == 1 else asyncio.gather(*reads))
        ids = [self._pop(group, line) for group, line in turns]
        if not all(map(self._items.get, ids)):
            await self._items.load([*ids, *self._next_ids(served.values())])
        return [self._items[id] for id in ids]

    async def _read_front(self, group: str, line: _Line, wanted: int) -> None:
        """Read blocks until a line has `wanted` jobs in memory. Each block has at least one."""
        ahead = 4 if len(self._lines) <= LINES_READ_AHEAD else 0
        for key, value in await self._items.stored_range(line_prefix(group), line.known, wanted - line.cached + ahead):
            if key <= line.known:
                continue
            block = _Block(key, *decode(value))
            line.front.append(block)
            line.known = key
            self._count_cached(group, line, len(block.ids))

    def _next_ids(self, lines: Iterable[_Line]) -> list[str]:
        """Return the jobs that are worth reading along with those that are taken now."""
        if len(self._lines) > LINES_READ_AHEAD:
            return []
        return [id for line in lines for block in line.front[:2] for id in block.ids]

    def _pop(self, group: str, line: _Line) -> str:
        block = line.front[0]
        id = block.ids.pop(0)
        if not block.ids:
            del line.front[0]
        self._count_cached(group, line, -1)
        self._changed_blocks[block.key] = block
        self._changed_groups[group] = None
        return id

    async def remove(self, job: JobRecord) -> None:
        """Take a queued job out of its line."""
        assert job.block is not None
        line = self._lines[job.group]
        key = block_key(job.group, job.priority, job.block[1])
        in_front = next((block for block in line.front if block.key == key), None)
        block = in_front or self._changed_blocks.get(key)
        if block is None:
            value = await self._items.value(key)
            assert value is not None, "a queued job is in its block"
            block = _Block(key, *decode(value))
        block.ids.remove(job.id)
        if in_front is not None:
            self._count_cached(job.group, line, -1)
            if not block.ids:
                line.front.remove(block)
        line.size -= 1
        if not line.size:
            del self._lines[job.group]
        self._head.waiting_times.remove(job.stamp)
        self._changed_blocks[key] = block
        self._changed_groups[job.group] = None

    # ---- the write ----

    def stage(self) -> None:
        """Add the blocks and the groups that have changed to the write."""
        changes = self._items.changes
        for key, block in self._changed_blocks.items():
            if block.ids:
                changes[key] = encode((block.twin, block.ids))
            else:
                changes[key] = changes[block.twin] = None
        for group in self._changed_groups:
            line = self._lines.get(group)
            changes[GROUP + group] = None if line is None else encode((line.size, line.start))
            if line is None:
                self._cached.pop(group, None)
        self._changed_blocks.clear()
        self._changed_groups.clear()

        if self._cached_jobs > IDS_CACHED:
            for line in self._cached.values():
                line.known = line.start
                line.front = []
                line.cached = 0
            self._cached.clear()
            self._cached_jobs = 0
