"""`SharedResult`: one computation serves all callers while it runs, and for a second after it began."""

import asyncio
import contextvars
from collections.abc import Callable, Coroutine
from typing import Any

from ringcast._timing.cancellation import shielded
from ringcast._timing.clock import monotonic

KEPT = 1.0
"""Seconds for which a result is reused."""


class SharedResult[T]:
    """Caches the result of an async function. A caller that gives up does not cancel the work."""

    def __init__(self, compute: Callable[[], Coroutine[Any, Any, T]]) -> None:
        """Wrap `compute`, which must end by itself."""
        self._compute = compute
        self._task: asyncio.Task[T] | None = None
        self._began = 0.0

    async def __call__(self) -> T:
        """Return the current result."""
        task = self._task
        if task is None or task.cancelled() or (task.done() and monotonic() - self._began >= KEPT):
            self._began = monotonic()
            task = self._task = asyncio.create_task(self._compute(), context=contextvars.Context())
            task.add_done_callback(lambda done: done.cancelled() or done.exception())  # all callers may have left
        return await shielded(task)
