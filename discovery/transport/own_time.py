"""A timeout that does not blame the other side for delays of this node's own event loop."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

_STEPS = 16
"""The number of parts in which the time is counted, and so the number of loop iterations that a block gets at least."""


@asynccontextmanager
async def timeout_of_own_time(seconds: float) -> AsyncGenerator[None]:
    """Like `asyncio.timeout`, but the time by which the loop is late does not count.

    Connecting, or asking a server, takes several iterations of the loop. If those are slow, a plain timeout ends every
    attempt, however fast the other side is. Here each part of the time begins only when the previous one has ended.
    """
    async with asyncio.timeout(None) as timeout:
        countdown = _Countdown(timeout, seconds / _STEPS)
        try:
            yield
        finally:
            countdown.cancel()


class _Countdown:
    """Lets a timeout expire after `_STEPS` timers, each of which is set when the previous one has fired."""

    def __init__(self, timeout: asyncio.Timeout, step_seconds: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._timeout = timeout
        self._step_seconds = step_seconds
        self._timer = self._loop.call_later(step_seconds, self._step, _STEPS - 1)

    def _step(self, steps_left: int) -> None:
        if steps_left:
            self._timer = self._loop.call_later(self._step_seconds, self._step, steps_left - 1)
        else:
            self._timeout.reschedule(self._loop.time())

    def cancel(self) -> None:
        self._timer.cancel()
