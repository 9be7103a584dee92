"""Runs a node's sliced work (see `slices`) so that all of it together takes one slice per loop iteration."""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import Any

from .slices import BUDGET, SHORT, SlicedWork, run_to_end


class Scheduler:
    """Takes turns among unfinished pieces of work, or runs them in order."""

    def __init__(
        self,
        start: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        fail: Callable[[Exception], None],
        *,
        in_order: bool = False,
    ) -> None:
        """Start with no work.

        Args:
            start: Starts a background task.
            fail: Handles the error of a piece of work. The other pieces go on.
            in_order: Whether a piece waits for the end of earlier ones. A burst of short ones then shares slices too.
        """
        self._start = start
        self._fail = fail
        self._in_order = in_order
        self._spent = 0
        self._unfinished: deque[SlicedWork] = deque()
        self._task: asyncio.Task[None] | None = None

    def run(self, work: SlicedWork) -> None:
        """Run a piece of work. Its first slice runs now, unless other pieces are unfinished."""
        if not self._in_order:
            self._spent = 0
        if self._unfinished or not self._advance(work, BUDGET if self._in_order else SHORT):
            self._unfinished.append(work)
            # `asyncio.run` cancels all tasks at its end, and the node needs its pieces to leave.
            if len(self._unfinished) == 1 or (self._task is not None and self._task.cancelling()):
                self._task = None  # an eager task may add pieces before `_start` returns
                self._task = self._start(run_to_end(self._take_turns()))

    def _advance(self, work: SlicedWork, limit: int) -> bool:
        """Run a piece of work until the costs reach `limit`; return whether it has ended."""
        try:
            while self._spent < limit:
                self._spent += next(work)
        except StopIteration:
            pass
        except Exception as error:
            self._fail(error)
        else:
            return False
        return True

    def _take_turns(self) -> SlicedWork:
        unfinished = self._unfinished
        while True:
            self._spent = 0
            if self._advance(unfinished[0], SHORT):
                unfinished.popleft()
            elif not self._in_order:
                unfinished.rotate(-1)
            if not unfinished:
                return
            yield self._spent


class Throttle:
    """Lets a limited number of tasks pass per loop iteration, in order of arrival.

    It is for work such as a stop, whose cost falls into later iterations, where `Bursts` would not measure it.
    """

    def __init__(self, limit: int) -> None:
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
