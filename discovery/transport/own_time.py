"""A timeout that does not blame the other side for delays of this node's own event loop."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

__all__ = ["timeout_of_own_time"]

_STEPS = 16
"""The number of parts in which the time is counted, and so the number of loop iterations that a block gets at least."""


@asynccontextmanager
async def timeout_of_own_time(seconds: float) -> AsyncGenerator[None, None]:
    """Like `asyncio.timeout`, but the time by which the loop is late does not count.

    Connecting, or asking a server, takes several iterations of the loop. If those are slow, a plain timeout ends every
    attempt, however fast the other side is. Here each part of the time begins only when the previous one has ended.
    """
    loop = asyncio.get_running_loop()
    timer: asyncio.TimerHandle

    def count_down(steps_left: int) -> None:
        nonlocal timer
        if steps_left:
            timer = loop.call_later(seconds / _STEPS, count_down, steps_left - 1)
        else:
            timeout.reschedule(loop.time())

    async with asyncio.timeout(None) as timeout:
        timer = loop.call_later(seconds / _STEPS, count_down, _STEPS - 1)
        try:
            yield
        finally:
            timer.cancel()
