"""Waits across cancellations, and copes with code that loses one.

An application's store, handler or callback may swallow a cancellation. A loop around such code goes on, and whoever has
cancelled it would wait forever.
"""

import asyncio
from collections.abc import Sequence
from typing import Any

REPEAT = 1.0
"""Seconds between further cancellations of a task that does not end."""


async def wait_for_cancelled[T](tasks: Sequence[asyncio.Task[T]], max_wait: float) -> list[T | BaseException]:
    """Return the outcomes of cancelled tasks. They get `max_wait` seconds to clean up, and are then cancelled again."""
    repeater = _RepeatedCancellation(tasks, max_wait + REPEAT)
    try:
        return await asyncio.gather(*tasks, return_exceptions=True)
    finally:
        repeater.timer.cancel()


class _RepeatedCancellation:
    """Cancels tasks after a delay, and then every `REPEAT` seconds. A closure that sets itself again is a cycle."""

    def __init__(self, tasks: Sequence[asyncio.Task[Any]], delay: float) -> None:
        self._tasks = tasks
        self.timer = asyncio.get_running_loop().call_later(delay, self._cancel_tasks)

    def _cancel_tasks(self) -> None:
        for task in self._tasks:
            task.cancel()
        self.timer = asyncio.get_running_loop().call_later(REPEAT, self._cancel_tasks)


async def shielded[T](future: asyncio.Future[T]) -> T:
    """Return the result of a future, which goes on if the waiting task is cancelled.

    `asyncio.shield` would report a later failure to the event loop, even one that is handled.
    """
    if not future.done():
        await asyncio.wait([future])
    return future.result()


async def finish_despite_cancellation(task: asyncio.Future[None]) -> None:
    """Wait for a clean-up that ends by itself. A cancellation of the waiting task is raised only afterwards."""
    cancelled: asyncio.CancelledError | None = None
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError as error:
            cancelled = error
    if cancelled is not None:
        raise cancelled


def complete_future(done: asyncio.Future[Any], result: Any, error: Exception | None, /) -> None:
    """Complete a future unless it is already done. Bind the future with `partial` to get a `Told` callback."""
    if done.done():
        return
    if error is None:
        done.set_result(result)
    else:
        done.set_exception(error)
