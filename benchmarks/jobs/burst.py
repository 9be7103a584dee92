"""The job that all systems run, and its two measurements. This module also runs in the peers' environments."""

import asyncio
import json
import sys
import time
from collections.abc import Awaitable, Callable
from statistics import median
from typing import Any, cast

import asyncpg
import psutil

AT_ONCE = 16
INSERT = "INSERT INTO entries VALUES ($1)"
ROUNDS = 3
POLL_SECONDS = 0.02


class Burst:
    """Measures one system. The command line is ``DATABASE JOBS [VARIANT]``."""

    def __init__(self) -> None:
        self.database = sys.argv[1]
        self._jobs = int(sys.argv[2])
        self._enqueued = 0
        self._insert_seconds: list[float] = []

    async def open(self) -> None:
        """Create the application's table."""
        driver = cast("Any", asyncpg)
        self.pool = await driver.create_pool(self.database, min_size=AT_ONCE, max_size=AT_ONCE)
        self._observer = await driver.connect(self.database)
        await self.pool.execute("CREATE TABLE entries (number integer)")

    async def job(self, number: int) -> None:
        await self.pool.execute(INSERT, number)

    def _next_numbers(self, count: int) -> range:
        self._enqueued += count
        return range(self._enqueued - count, self._enqueued)

    async def time_inserts(self, insert: Callable[[int], Awaitable[object]]) -> None:
        """Time how long the application waits to store one job. No worker may run yet; these jobs warm it up later."""
        for number in self._next_numbers(self._jobs // 5):
            began = time.perf_counter()
            await insert(number)
            self._insert_seconds.append(time.perf_counter() - began)

    async def time_bursts(self, insert_all: Callable[[range], Awaitable[object]]) -> None:
        """Time bursts from their first insert to their last job's row, and print the microseconds for one job."""
        await self._wait_for_rows()
        seconds: list[float] = []
        cpu_began = _cpu_seconds()
        for _ in range(ROUNDS):
            began = time.perf_counter()
            await insert_all(self._next_numbers(self._jobs))
            await self._wait_for_rows()
            seconds.append(time.perf_counter() - began)
        cpu_seconds = (_cpu_seconds() - cpu_began) / ROUNDS

        rows, distinct = await self._observer.fetchrow("SELECT count(*), count(DISTINCT number) FROM entries")
        if not rows == distinct == self._enqueued:
            raise SystemExit(f"{self._enqueued} jobs have left {rows} rows, of which {distinct} differ")
        figures = {
            "insert": median(self._insert_seconds) * 1e6,
            "burst": median(seconds) / self._jobs * 1e6,
            "burst_cpu": cpu_seconds / self._jobs * 1e6,
        }
        print(json.dumps(figures), flush=True)

    async def _wait_for_rows(self) -> None:
        while await self._observer.fetchval("SELECT count(*) FROM entries") < self._enqueued:  # noqa: ASYNC110
            await asyncio.sleep(POLL_SECONDS)


def _cpu_seconds() -> float:
    """Return the CPU time of all that the command has started: the servers, this process and its workers."""
    seconds = 0.0
    for process in cast("Any", psutil).Process().parent().children(recursive=True):
        try:
            seconds += sum(process.cpu_times()[:4])
        except psutil.NoSuchProcess:
            continue
    return seconds
