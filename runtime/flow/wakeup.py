"""`Signal`: a condition variable without a lock, for code on one event loop."""

from __future__ import annotations

import asyncio
import math

from ringcast.clock import monotonic


class Signal:
    """Wakes the tasks that wait for some state to change."""

    __slots__ = ("_waiters",)

    def __init__(self) -> None:
        """Start with no waiters."""
        self._waiters: dict[asyncio.Future[None], None] = {}

    def __call__(self) -> None:
        """Wake all current waiters."""
        for waiter in self._waiters:
            _resolve(waiter)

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


def _resolve(waiter: asyncio.Future[None]) -> None:
    if not waiter.done():
        waiter.set_result(None)
