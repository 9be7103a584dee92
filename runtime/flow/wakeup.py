"""Condition variables without a lock, for code on one event loop. Giving up a wait never searches the waiters."""

import asyncio
import math
from collections import OrderedDict
from itertools import islice

from ringcast._timing.clock import monotonic


class Signal:
    """Wakes the tasks that wait for some state to change."""

    __slots__ = ("_waiters",)

    def __init__(self) -> None:
        self._waiters: dict[asyncio.Future[None], None] = {}

    def __call__(self) -> None:
        """Wake all current waiters."""
        for waiter in self._waiters:
            _resolve(waiter)

    @property
    def has_fired(self) -> bool:
        """Whether a task has been woken, and has not run yet."""
        return any(waiter.done() for waiter in self._waiters)

    async def wait(self, until: float = math.inf) -> None:
        """Return when woken, or at the monotonic time `until`."""
        loop = asyncio.get_running_loop()
        waiter = loop.create_future()
        timer = None if until == math.inf else loop.call_later(max(until - monotonic(), 0.001), _resolve, waiter)
        self._waiters[waiter] = None
        try:
            await waiter
        finally:
            del self._waiters[waiter]
            if timer is not None:
                timer.cancel()


class WaitingLine:
    """Tasks that wait for the same thing, of which only the first watches it. Each has a signal of its own."""

    def __init__(self) -> None:
        self.places: OrderedDict[Signal, None] = OrderedDict()

    def join(self, me: Signal) -> bool:
        """Stand at the end, unless in the line already; return whether `me` is first."""
        self.places[me] = None
        return next(iter(self.places)) is me

    def leave(self, me: Signal, count: int = 1) -> None:
        """Give up a place. If it was the first, wake the next `count` tasks, unless the next is about to run anyway."""
        was_first = next(iter(self.places)) is me
        del self.places[me]
        if was_first and self.places and not next(iter(self.places)).has_fired:
            self.wake(count)

    def wake(self, count: int | None = 1) -> None:
        """Wake the first `count` tasks, or all."""
        for place in islice(self.places, count):
            place()


def _resolve(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
