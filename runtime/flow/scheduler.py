"""Runs a node's jobs (see `slices`) so that all of them together take one slice per loop iteration."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from .slices import BUDGET, SHORT, SlicedWork, run_to_end


class Scheduler:
    """Takes turns among unfinished jobs, or runs them in order."""

    def __init__(
        self,
        start: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        fail: Callable[[Exception], None],
        *,
        in_order: bool = False,
    ) -> None:
        """Start with no jobs.

        Args:
            start: Starts a background task.
            fail: Handles a job's error. The other jobs go on.
            in_order: Whether a job waits for the end of earlier ones. A burst of short jobs then shares its slices too.
        """
        self._start = start
        self._fail = fail
        self._in_order = in_order
        self._spent = 0
        self._jobs: deque[SlicedWork] = deque()
        self._task: asyncio.Task[None] | None = None

    def run(self, job: SlicedWork) -> None:
        """Run a job. Its first slice runs now, unless other jobs are unfinished."""
        if not self._in_order:
            self._spent = 0
        if self._jobs or not self._advance(job, BUDGET if self._in_order else SHORT):
            self._jobs.append(job)
            # `asyncio.run` cancels all tasks at its end, and the node needs its jobs to leave.
            if len(self._jobs) == 1 or (self._task is not None and self._task.cancelling()):
                self._task = None  # an eager task may add jobs before `_start` returns
                self._task = self._start(run_to_end(self._take_turns()))

    def _advance(self, job: SlicedWork, limit: int) -> bool:
        """Run a job until the costs reach `limit`; return whether it has ended."""
        try:
            while self._spent < limit:
                self._spent += next(job)
        except StopIteration:
            pass
        except Exception as error:
            self._fail(error)
        else:
            return False
        return True

    def _take_turns(self) -> SlicedWork:
        jobs = self._jobs
        while True:
            self._spent = 0
            if self._advance(jobs[0], SHORT):
                jobs.popleft()
            elif not self._in_order:
                jobs.rotate(-1)
            if not jobs:
                return
            yield self._spent


class Throttle:
    """Lets a limited number of tasks pass per loop iteration, in order of arrival."""

    def __init__(self, limit: int) -> None:
        """Allow `limit` tasks per iteration."""
        self._limit = limit
        self._passed = 0
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def wait(self) -> None:
        """Return at once if this iteration has room, otherwise in a later one."""
        loop = asyncio.get_running_loop()
        if not self._passed:
            loop.call_soon(self._next_iteration)
        if self._passed < self._limit:
            self._passed += 1
        else:
            self._waiting.append(waiter := loop.create_future())
            await waiter

    def _next_iteration(self) -> None:
        self._passed = min(self._limit, len(self._waiting))
        for _ in range(self._passed):
            if not (waiter := self._waiting.popleft()).done():
                waiter.set_result(None)
        if self._passed:
            asyncio.get_running_loop().call_soon(self._next_iteration)
