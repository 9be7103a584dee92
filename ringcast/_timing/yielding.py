"""How background work gives way to the requests that share its event loop.

A web request takes ten or more iterations of the loop. If background work ran in each, the request would wait for as
many slices of it. So a slice is followed by a *pause* of several iterations, which cost little if they are empty.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextvars import Context
from typing import Final

from .batch_size import BatchSize
from .clock import monotonic

PAUSE_ITERATIONS: Final = 6
PAUSE_SECONDS: Final = 0.008
"""A pause ends after so many iterations, or once other work has used this time."""


async def pause() -> None:
    """Leave the next few iterations to other work."""
    until = monotonic() + PAUSE_SECONDS
    for _ in range(PAUSE_ITERATIONS):
        await asyncio.sleep(0)
        if monotonic() > until:
            return


def call_after_pause(callback: Callable[[], None]) -> None:
    """Call a function after what `pause` waits for, in an empty context."""
    Context().run(_count_down, PAUSE_ITERATIONS, monotonic() + PAUSE_SECONDS, callback)


def _count_down(iterations: int, until: float, callback: Callable[[], None]) -> None:
    """Call a function after some iterations of the loop, or in the first one after the monotonic time `until`."""
    if iterations and monotonic() <= until:
        asyncio.get_running_loop().call_soon(_count_down, iterations - 1, until, callback)
    else:
        callback()


async def gather_in_batches[T, R](function: Callable[[T], Awaitable[R]], items: Sequence[T]) -> list[R | BaseException]:
    """Do what ``asyncio.gather(*map(function, items), return_exceptions=True)`` does, in timed batches.

    A batch does not wait for the results of the one before it, so the calls may depend on each other.
    """
    size = BatchSize()
    batches: list[asyncio.Future[list[R | BaseException]]] = []
    tasks_began = 0.0

    def before_tasks() -> None:
        nonlocal tasks_began
        tasks_began = monotonic()

    started = 0
    try:
        while started < len(items):
            batch = items[started : started + size.count]
            started += len(batch)
            began = monotonic()
            # In the next iteration, the new tasks run between this callback and the end of the sleep.
            asyncio.get_running_loop().call_soon(before_tasks)
            batches.append(asyncio.gather(*map(function, batch), return_exceptions=True))
            paused_at = monotonic()
            await asyncio.sleep(0)
            other_work = tasks_began - paused_at
            ended = monotonic()
            size.note_batch(len(batch), ended - began - other_work)
            await pause()
            size.note_other_work(other_work + monotonic() - ended)
        return [result for unfinished in batches for result in await unfinished]
    except asyncio.CancelledError:
        for unfinished in batches:
            unfinished.cancel()
        await asyncio.gather(*batches, return_exceptions=True)
        raise
