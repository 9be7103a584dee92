"""Cancels a model call again if its HTTP client has swallowed the cancellation.

The clients that are built on anyio lose a cancellation that comes just as they connect. The call would then go on to
the end of its answer, and a Stop would wait for that.
"""

import asyncio
from collections.abc import Awaitable, Callable

CHECK_INTERVAL = 0.5
"""Seconds between two checks. A cancelled call has at least this long to clean up."""


class CancellationWatch:
    """Watches the current task, from now until `stop`, and cancels it again for as long as it ignores that."""

    def __init__(self) -> None:
        """Begin to watch. Raise `RuntimeError` in a thread without an event loop."""
        task = asyncio.current_task()
        assert task is not None
        self._task = task
        self._earlier_cancellations = task.cancelling()
        self._was_cancelled = False
        self._timer = task.get_loop().call_later(CHECK_INTERVAL, self._check)

    def stop(self) -> None:
        """End the watch, because the model call has ended."""
        self._timer.cancel()

    def _check(self) -> None:
        task = self._task
        if task.done():
            return
        is_cancelled = task.cancelling() > self._earlier_cancellations
        if is_cancelled and self._was_cancelled:
            task.cancel()
            task.uncancel()  # It is still one request. An `asyncio.timeout` tells its own by their number.
        self._was_cancelled = is_cancelled
        self._timer = task.get_loop().call_later(CHECK_INTERVAL, self._check)


async def watched[T](call: Callable[[], Awaitable[T]]) -> T:
    """Make a model call under a `CancellationWatch`."""
    watch = CancellationWatch()
    try:
        return await call()
    finally:
        watch.stop()
