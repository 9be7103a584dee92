"""Holds jobs back until a long queue is complete, and then times a part of it."""

import asyncio
import json
import os
import sys
import time
from typing import Any, NoReturn, cast

import asyncpg
import psutil

from benchmarks.harness.machine import seconds_used_by

from .burst import AT_ONCE

WINDOW = 3000
"""The most jobs that are timed. The rest of a longer queue stays in the database."""


class JobLoad:
    """One backlog. The command line is ``DATABASE SERVER_PID JOBS GROUPS``.

    Attributes:
        started: The numbers of the jobs that have started, in order.
        figures: What is reported.
    """

    def __init__(self) -> None:
        self.database = sys.argv[1]
        self._server_pid, self.jobs, self.groups = map(int, sys.argv[2:])
        self.started: list[int] = []
        self.figures: dict[str, float] = {}
        self._done = 0
        self._permits = asyncio.Semaphore(0)
        self._progress = asyncio.Event()
        self._peak_bytes = 0

    async def open(self) -> None:
        """Create the application's table."""
        self.pool = await cast("Any", asyncpg).create_pool(self.database, min_size=AT_ONCE, max_size=AT_ONCE)
        await self.pool.execute("CREATE TABLE entries (number integer)")
        self._sampler = asyncio.create_task(self._sample_memory())

    async def _sample_memory(self) -> None:
        process = cast("Any", psutil).Process()
        while True:
            self._peak_bytes = max(self._peak_bytes, process.memory_info().rss)
            await asyncio.sleep(0.2)

    async def job(self, number: int) -> None:
        """Insert one row. The first jobs hold their slots until the backlog is complete."""
        self.started.append(number)
        self._progress.set()
        await self._permits.acquire()
        await self.pool.execute("INSERT INTO entries VALUES ($1)", number)
        self._done += 1
        self._progress.set()

    def begin_timing(self) -> None:
        self._began = self._clocks()

    def end_timing(self, what: str, jobs: int) -> None:
        """Record the jobs per second since `begin_timing`, and per CPU second of this process and the database."""
        elapsed, cpu = (now - then for now, then in zip(self._clocks(), self._began, strict=True))
        self.figures |= {what: jobs / elapsed, f"{what}_cpu": jobs / cpu}

    def _clocks(self) -> tuple[float, float]:
        return time.perf_counter(), time.process_time() + seconds_used_by(self._server_pid)

    async def let_finish(self, count: int) -> None:
        """Let some jobs finish, and wait until others have taken their slots."""
        done = self._done + count
        for _ in range(count):
            self._permits.release()
        while self._done < done or len(self.started) < done + AT_ONCE:
            self._progress.clear()
            await self._progress.wait()
        if len(self.started) > done + AT_ONCE:
            raise SystemExit(f"{len(self.started) - done} jobs ran at once")

    async def drain(self) -> NoReturn:
        """Time a window of jobs after a warm-up, check their rows, print the figures, and end the process."""
        await self.pool.execute("ANALYZE")  # as autovacuum would after such a backlog
        await self.let_finish(4 * AT_ONCE)
        count = min(WINDOW, self.jobs - self._done - AT_ONCE)
        self.begin_timing()
        await self.let_finish(count)
        self.end_timing("drained", count)
        rows = tuple(await self.pool.fetchrow("SELECT count(*), count(DISTINCT number) FROM entries"))
        if rows != (self._done, self._done):
            raise SystemExit(f"{self._done} jobs have left {rows[0]} rows, of which {rows[1]} differ")
        print(json.dumps(self.figures | {"peak_bytes": self._peak_bytes}), flush=True)
        os._exit(0)  # An orderly stop would wait for the jobs that hold the slots.
