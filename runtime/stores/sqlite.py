"""The SQLite store, which the processes of one machine can share.

The file uses WAL mode with ``synchronous=FULL``. Acknowledged writes survive crashes and power cuts as long as the disk
honors fsync. Network file systems are unsupported, because SQLite's locks and shared memory do not work there.

The requests of one loop tick form a group and run in order. Requests that queue up during a commit share the next
transaction and its fsync (*group commit*).

A group normally runs on a worker thread. A small group runs *inline*, on the loop's thread, if the worker is idle and
the disk is fast (see `commit_pace`). Only one of the two threads uses the file at a time, which preserves the order.
Only the worker waits for other processes' locks and runs checkpoints.

References:
    DeWitt et al. "Implementation techniques for main memory database systems". SIGMOD 1984: group commit.
"""

from __future__ import annotations

import asyncio
import contextlib
import queue
import sqlite3
import threading
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from pathlib import Path
from time import thread_time
from typing import Any, TypeVar

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, StoreError

from .commit_pace import CommitPace
from .interfaces import Claim, Claimed, Told, Write, Written, settle
from .sqlite_file import CHECKPOINT, SQLiteFile
from .sqlite_jobs import (
    PRUNE_SLICE,
    PRUNE_SLICE_IDLE,
    Answer,
    Job,
    claiming,
    due,
    find_items,
    ids,
    items,
    prune,
    replying,
    store_id,
    writing,
)

__all__ = ["SQLiteStore"]

T = TypeVar("T")

BUSY = 10.0
"""Seconds to wait for other processes' transactions."""

GROUP_MAX = 1024
"""Maximum jobs per transaction, which bounds a group's latency."""


SINGLES_BEFORE_IMMEDIATE = 8
"""After this many consecutive single-job groups, a job runs without waiting for the end of its tick."""

PAGES = 512
"""Maximum estimated pages in an inline commit."""

SHORT_READ = 8
"""Maximum items in a read that may run inline."""

ALONE = 0.002
"""Seconds per tick during which one row may be written inline repeatedly."""


class SQLiteStore:
    """A `PromptStore` in an SQLite file."""

    def __init__(self, path: Path, busy: float = BUSY) -> None:
        """Configure the store. `open` creates the file and its directory.

        Args:
            path: The database file.
            busy: Seconds to wait for other processes' transactions. A process that is suspended during a transaction
                delays callers for this long.
        """
        self.name = f"sqlite:///{path}"
        self.prompt = 0
        """Number of groups that ran inline."""
        self._file = SQLiteFile(path, self.name, busy)
        self._pace = CommitPace()
        self._pending: list[Job] = []
        """Jobs submitted in this tick that have not run yet."""
        self._count = 0
        """Number of jobs in this tick, finished ones included. Consecutive writes of `_row` count as one."""
        self._row: str | None = None
        """The row that all jobs of this tick have written so far, if there is one."""
        self._alone_until = 0.0
        """Monotonic time at which repeated inline writes must yield to the loop."""
        self._was_tried = False
        """Whether an attempt to run the pending jobs inline has failed."""
        self._alone = 0
        """Number of consecutive single-job groups."""
        self._in_flight = 0
        """Number of jobs handed to the worker. The worker owns the file while this is nonzero."""
        self._used = 0.0
        """The loop's CPU time when the worker started its current jobs."""
        self._jobs: queue.SimpleQueue[list[Job] | None] = queue.SimpleQueue()
        self._thread: threading.Thread | None = None
        self._loop: asyncio.AbstractEventLoop
        self._ended: asyncio.Future[None]

    @property
    def groups(self) -> int:
        """Number of committed transactions, each with one or more writes."""
        return self._file.groups

    @property
    def is_new(self) -> bool:
        """Whether `open` has created the store."""
        return self._file.is_new

    async def open(self) -> str:
        """See `Store`."""
        if self._thread is None:
            self._loop = loop = asyncio.get_running_loop()
            opened: asyncio.Future[None] = loop.create_future()
            self._ended = loop.create_future()
            self._thread = threading.Thread(target=self._run, args=(opened,), name="ringcast-sqlite", daemon=True)
            self._thread.start()
            try:
                await opened
            except StoreError:
                self._thread = None
                raise
        return await self._do(store_id)

    async def claim(self, claim: Claim) -> Claimed | None:
        """See `Store`."""
        done: asyncio.Future[Claimed | None] = self._future()
        self._submit(claiming(claim, partial(settle, done)))
        return await done

    async def write(self, write: Write) -> Written:
        """See `Store`."""
        done: asyncio.Future[Written] = self._future()
        self._submit(writing(write, partial(settle, done)))
        return await done

    def begin(self, write: Write, callback: Told[Written], /) -> None:
        """See `PromptStore`."""
        if self._thread is None:
            callback(None, self._closed())
        else:
            self._submit(writing(write, callback))

    async def reply(self, id: str, key: str, now: float) -> bytes | None:
        """See `Store`."""
        done: asyncio.Future[bytes | None] = self._future()
        self._submit(replying(id, key, now, partial(settle, done)))
        return await done

    async def due(self, before: float, after: tuple[float, str] | None, limit: int) -> list[tuple[float, str]]:
        """See `Store`."""
        return await self._do(partial(due, before, after, limit))

    async def items(self, id: str, after: str | None, limit: int) -> list[tuple[str, bytes]]:
        """See `ItemStore`."""
        return await self._do(partial(items, id, after, limit), is_short=limit <= SHORT_READ)

    async def find_items(self, id: str, keys: Sequence[str]) -> dict[str, bytes]:
        """See `ItemStore`."""
        return await self._do(partial(find_items, id, keys), is_short=len(keys) <= SHORT_READ)

    async def ids(self, prefix: str, limit: int = 1000) -> AsyncIterator[list[str]]:
        """See `ListingStore`."""
        first = prefix
        while True:
            rows = [row for row in await self._do(partial(ids, first, limit)) if row[0].startswith(prefix)]
            if page := [id for id, has_state in rows if has_state]:
                yield page
            if len(rows) < limit:
                return
            first = rows[-1][0] + "\x01"  # the next possible id

    async def prune(self, now: float) -> int:
        """See `Store`."""
        total, size = 0, PRUNE_SLICE
        while True:
            groups = self._file.groups
            done: asyncio.Future[int] = self._future()
            self._submit(Job(partial(prune, now, size), partial(settle, done), size // 2, is_short=False))
            count = await done
            total += count
            if count < size:
                return total
            await asyncio.sleep(max(self._file.last, 0.005))  # other processes poll for the lock, so leave it free
            size = min(size + PRUNE_SLICE, PRUNE_SLICE_IDLE) if self._file.groups == groups + 1 else PRUNE_SLICE

    async def close(self) -> None:
        """See `Store`."""
        thread, self._thread = self._thread, None
        if thread is not None:
            if self._pending:
                self._hand_over(self._pending)
                self._pending = []
            self._jobs.put(None)
            await self._ended
            thread.join()  # the thread is already exiting, so this returns promptly

    async def _do(self, work: Callable[[sqlite3.Connection], T], *, writes: bool = False, is_short: bool = False) -> T:
        """Run a function as a `Job`, by default on the worker thread."""
        done: asyncio.Future[T] = self._future()
        self._submit(Job(work, partial(settle, done), int(writes), is_short=is_short))
        return await done

    def _future(self) -> asyncio.Future[Any]:
        if self._thread is None:
            raise self._closed()
        return self._loop.create_future()

    def _closed(self) -> StoreError:
        return StoreError(f"{self.name} is not open", certainty=NOT_SENT)

    def _submit(self, job: Job) -> None:
        """Schedule a job for the end of the tick, or run it now if recent ticks had only one job each.

        Within a tick, only one row is written immediately, and for at most `ALONE` seconds. Jobs for other rows wait so
        that they can be grouped.
        """
        self._pending.append(job)
        id = job.request.id if type(job.request) is Write else None
        if is_first := self._count == 0:
            self._loop.call_soon(self._begin)
            is_alone = self._alone >= SINGLES_BEFORE_IMMEDIATE
            self._row, self._alone_until = id, monotonic() + ALONE
        elif id is not None and id == self._row:
            is_alone = (
                not self._was_tried and self._alone >= SINGLES_BEFORE_IMMEDIATE and monotonic() < self._alone_until
            )
        else:
            self._row = None
            self._count += 1
            return
        self._count = 1
        if is_alone:
            self._was_tried = not self._try_inline(is_first=is_first)

    def _begin(self) -> None:
        """Run the last tick's jobs, inline or on the worker thread."""
        self._alone = self._alone + 1 if self._count == 1 else 0
        self._count = 0
        was_tried, self._was_tried = self._was_tried, False
        if not self._pending:  # the jobs have already run, or the store was closed
            self._pace.reset_load(thread_time())
            return
        if was_tried or not self._try_inline():
            group, self._pending = self._pending, []
            self._hand_over(group)

    def _try_inline(self, *, is_first: bool = True) -> bool:
        """Try to run the pending jobs inline, and return whether they ran. `is_first` marks a tick's first group."""
        group = self._pending
        pace, file = self._pace, self._file
        now = monotonic()
        may_be = pace.may_run_inline(len(group), now, thread_time()) if is_first else pace.is_quick(now)
        if not may_be or self._in_flight or file.pages >= CHECKPOINT:
            return False
        pages = 0
        for job in group:
            pages += job.pages
            if not job.is_short or pages > PAGES:
                return False
        answers = file.try_run(group)
        if answers is None:
            return False
        self._pending = []
        self.prompt += 1
        self._took(file.last, len(group))
        _deliver(answers)
        if is_first:
            pace.reset_load(thread_time())
        return True

    def _hand_over(self, group: list[Job]) -> None:
        if not self._in_flight:
            self._used = thread_time()
        self._in_flight += len(group)
        self._jobs.put(group)

    def _took(self, seconds: float, count: int) -> None:
        if seconds:
            self._pace.took(seconds, count, monotonic())

    def _done(self, answers: list[Answer], seconds: float, count: int) -> None:
        """Deliver results from the worker thread, which has finished `count` jobs."""
        self._in_flight -= count
        used, before = thread_time(), self._used
        self._used = used
        if used - before < seconds / 2:  # otherwise the worker was waiting for the GIL, not the disk
            self._took(seconds, len(answers))
        _deliver(answers)

    # ---- worker thread -----------------------------------------------------------------------------

    def _run(self, opened: asyncio.Future[None]) -> None:
        try:
            self._file.open()
        except Exception as error:  # `open` must be woken after any error
            self._call_on_loop(settle, opened, None, error)
            return
        self._call_on_loop(settle, opened, None, None)
        with contextlib.closing(self._file):
            is_last = False
            while not is_last and (group := self._jobs.get()) is not None:
                with contextlib.suppress(queue.Empty):
                    while len(group) < GROUP_MAX and not is_last:
                        following = self._jobs.get_nowait()
                        if following is None:
                            is_last = True
                        else:
                            group.extend(following)
                for start in range(0, len(group), GROUP_MAX):
                    self._carry_out(group[start : start + GROUP_MAX])
        self._call_on_loop(settle, self._ended, None, None)

    def _carry_out(self, group: list[Job]) -> None:
        answers = self._file.run(group)
        if len(group) == 1 and min(group[0].pages, self._file.pages) >= CHECKPOINT:
            self._file.checkpoint()  # a bulk job waits for the checkpoint that it causes, so its next step does not
        if self._file.pages < CHECKPOINT:
            self._call_on_loop(self._done, answers, self._file.last, len(group))
            return
        self._call_on_loop(
            self._done, answers, self._file.last, 0
        )  # deliver results now, but keep the file for the checkpoint
        self._file.checkpoint()
        self._call_on_loop(self._done, [], 0.0, len(group))

    def _call_on_loop(self, what: Callable[..., None], *parts: Any) -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed, so no caller is waiting
            self._loop.call_soon_threadsafe(what, *parts)


def _deliver(answers: list[Answer]) -> None:
    for callback, result, error in answers:
        callback(result, error)
