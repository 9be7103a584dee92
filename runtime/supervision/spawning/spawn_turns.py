"""Lets one node's `LeastLoaded` spawns take turns, so that each counts the actors of those before it."""

import asyncio
import contextlib
import math
from collections import deque
from collections.abc import AsyncGenerator

TURN_MAX = 1.0
"""Seconds after which a turn no longer holds up the others. Its spawn probably waits for a silent node."""

WAITERS_PER_EXTRA_TURN = 16
"""One more spawn runs concurrently for so many that wait. Each takes several round trips, so thousands would time out
one by one. Concurrent ones may choose the same node, but the rest of the line evens that out."""


class SpawnTurns:
    """A lock that admits all its waiters once it has been held for too long. They would each take just as long."""

    def __init__(self) -> None:
        self._line: deque[asyncio.Event] = deque()
        """An event for each spawn, which is set when it may begin. Those that are set come first."""

    @contextlib.asynccontextmanager
    async def turn(self) -> AsyncGenerator[None]:
        """Run the block after those that were entered earlier."""
        line = self._line
        may_begin = asyncio.Event()
        line.append(may_begin)
        overdue: asyncio.TimerHandle | None = None
        try:
            if len(line) > 1:
                await may_begin.wait()
            if line is self._line:
                overdue = asyncio.get_running_loop().call_later(TURN_MAX, self._admit_all)
            yield
        finally:
            if overdue is not None:
                overdue.cancel()
            line.remove(may_begin)
            _admit_next(line)

    def _admit_all(self) -> None:
        for may_begin in self._line:
            may_begin.set()
        self._line = deque()


def _admit_next(line: deque[asyncio.Event]) -> None:
    """Let as many spawns run as the length of their line allows."""
    for index in reversed(range(math.ceil(len(line) / WAITERS_PER_EXTRA_TURN))):
        if line[index].is_set():
            return
        line[index].set()
