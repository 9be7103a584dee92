"""`StartPacing`: spreads out the starts of async jobs that compute on the event loop.

Jobs get their slots in batches. Started together, they would also compute together, and each step of any other
call would wait for the whole batch. So a job starts only once the loop has had time for the previous one.

Rejected: smaller batches for all jobs, which would cost the cheap ones their shared writes.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Coroutine
from typing import Any, cast

from ringcast._timing.clock import monotonic

from ..activation.turns.timed import LoopClock, TimedTurn

CHEAP = 0.002
"""Seconds on the loop below which jobs start together."""

GAP = 0.001
"""Seconds that are left to other work between two jobs."""

LONGEST_INTERVAL = 0.1
"""The most seconds between two starts, since the next jobs may be far cheaper than the last ones."""

LONG_JOB = 5.0
"""Seconds from which a job counts as cheap. Its work is spread over time already."""

SAMPLES = 3
"""The cheapest of so many jobs counts, so that an import or a garbage collection in one delays no others."""


class StartPacing:
    """The starts of one function's jobs on one node."""

    def __init__(self) -> None:
        self._loop_seconds = deque([0.0], maxlen=SAMPLES)
        """For how long the last jobs have held the loop."""
        self._next_start = 0.0
        self._in_order = asyncio.Lock()
        self._waiting = 0
        self._clock = LoopClock()

    @property
    def is_needed(self) -> bool:
        """Whether a job must call `wait_for_turn`, because it is costly or would overtake others."""
        return min(self._loop_seconds) >= CHEAP or self._waiting > 0

    async def wait_for_turn(self) -> None:
        """Return when the next job may start."""
        self._waiting += 1
        try:
            async with self._in_order:
                cost = min(self._loop_seconds)
                if cost >= CHEAP:
                    await asyncio.sleep(max(self._next_start - monotonic(), 0.0) + GAP)
                    # After a late start the next comes sooner, or the loop would be left idle.
                    self._next_start = max(self._next_start + cost + GAP, monotonic())
        finally:
            self._waiting -= 1

    def timed(self, attempt: Coroutine[Any, Any, Any]) -> Awaitable[Any]:
        """Wrap an attempt, to learn for how long it holds the loop."""
        return cast("Awaitable[Any]", TimedTurn(attempt, self._clock, self._add_sample))

    def _add_sample(self, seconds: float, loop_seconds: float) -> None:
        self._loop_seconds.append(0.0 if seconds > LONG_JOB else min(loop_seconds, LONGEST_INTERVAL))
