"""Walks over many activations in short slices, between which the event loop runs the actors.

Unlike the jobs of `flow.slices`, a walk only reads, so it needs no snapshot and can go by the clock.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from itertools import islice
from typing import Any, TypeVar

from ringcast.clock import monotonic

T = TypeVar("T")

SLICE = 0.0005
"""Seconds of work after which a walk yields to the event loop."""
LATE = 0.5
"""Seconds after which a walk is late. It then takes up to `LATE_SHARE` of each iteration of an overloaded loop."""
LATE_SHARE = 0.1
BATCH = 128
LOOK_BACK = 4096
"""How far `batches` searches for its place after entries were removed."""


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

    async def over(self, items: dict[Any, T]) -> AsyncIterator[list[T]]:
        """Yield the values of a dict in batches, with pauses."""
        for batch in batches(items):
            yield batch
            await self.pause()


def batches(items: dict[Any, T]) -> Iterator[list[T]]:
    """Yield the values of a dict that may change between batches. None comes twice; a few may be missed.

    Copying a large dict blocks the loop, so the rest is copied only if the dict does change.
    """
    values, seen, last = iter(items.values()), 0, None
    try:
        while batch := list(islice(values, BATCH)):
            seen, last = seen + len(batch), batch[-1]
            yield batch
    except RuntimeError:
        yield from _rest(items, seen, last)


def _rest(items: dict[Any, T], seen: int, last: object) -> Iterator[list[T]]:
    """Yield the values behind `last`, the value number `seen`. One step copies about half of the dict at most.

    Smaller steps are not possible, because a dict can be entered only at its two ends.
    """
    middle, front = len(items) // 2, list[T]()
    if seen >= middle:
        back = list(islice(reversed(items.values()), max(len(items) - seen + LOOK_BACK, 0)))
        unseen = max(len(items) - seen, 0)
        del back[next((at for at in range(unseen, len(back)) if back[at] is last), unseen) :]
    else:
        back = list(islice(reversed(items.values()), len(items) - middle))
        yield []
        front = list(islice(items.values(), max(min(middle, len(items) - len(back) + BATCH), 0)))
        yield []
        border = set(map(id, back[-LOOK_BACK:]))  # removals between the two copies make them overlap
        while front and id(front[-1]) in border:
            front.pop()
        seen = min(seen, len(front))
        seen = next((at for at in range(seen, max(seen - LOOK_BACK, 0), -1) if front[at - 1] is last), seen)
    for copy, first in ((front, seen), (back, 0)):
        while copy:  # what was seen is freed in batches too
            yield copy[max(len(copy) - BATCH, first) :]
            del copy[-BATCH:]
