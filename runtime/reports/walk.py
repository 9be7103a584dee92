"""Walks over many activations in short slices, between which the event loop runs the actors.

Unlike the jobs of `flow.slices`, a walk only reads, so it can go by the clock.
"""

import asyncio
from collections.abc import AsyncIterator, Iterator
from itertools import islice

from ringcast._timing.clock import monotonic

SLICE = 0.0005
"""Seconds of work after which a walk yields to the event loop."""
LATE = 0.5
"""Seconds after which a walk is late. It then takes up to `LATE_SHARE` of each iteration of an overloaded loop."""
LATE_SHARE = 0.1
BATCH = 128


class Slices:
    """The time budget of one walk."""

    def __init__(self) -> None:
        """Start the first slice."""
        self._end = monotonic() + SLICE
        self._late_at = self._end + LATE

    async def pause(self) -> None:
        """Yield to the event loop if the slice is used up."""
        if (paused := monotonic()) >= self._end:
            await asyncio.sleep(0)
            now = monotonic()
            self._end = now + max(SLICE, LATE_SHARE * (now - paused) if now > self._late_at else 0.0)

    async def over[T](self, items: Iterator[T]) -> AsyncIterator[list[T]]:
        """Yield the items in batches, with pauses."""
        while batch := list(islice(items, BATCH)):
            yield batch
            await self.pause()
