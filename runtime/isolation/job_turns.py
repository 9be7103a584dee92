"""`JobTurns`: decides which waiting job gets a process next. No I/O and no clock.

Functions take turns, and the jobs of one function start in order. When all processes are busy, a function without a
running job gets an extra one, so that long jobs cannot stop all others.
"""

from __future__ import annotations

from collections import Counter, OrderedDict
from typing import Generic, TypeVar

W = TypeVar("W")


class JobTurns(Generic[W]):
    """The running and waiting jobs of one node. A waiter is any hashable value that stands for a job."""

    def __init__(self, limit: int) -> None:
        """Allow `limit` running jobs, or up to twice as many with the extra processes."""
        self._limit = limit
        self._running: Counter[str] = Counter()
        self._waiting: dict[str, OrderedDict[W, None]] = {}
        """The waiters of each function that has any. The function whose turn is next comes first."""

    def add(self, function: str, waiter: W) -> None:
        """Queue a job."""
        self._waiting.setdefault(function, OrderedDict())[waiter] = None

    def remove(self, function: str, waiter: W) -> None:
        """Forget a job, whether it waits or runs. Call this once for each."""
        waiters = self._waiting.get(function)
        if waiters is None or waiter not in waiters:
            self._running[function] -= 1
            return
        del waiters[waiter]
        if not waiters:
            del self._waiting[function]

    def start_next(self) -> W | None:
        """Return a waiter that may start now and count it as running, or return None."""
        running = self._running.total()
        if running >= 2 * self._limit:
            return None
        eligible = (function for function in self._waiting if running < self._limit or not self._running[function])
        function = next(eligible, None)
        if function is None:
            return None

        waiters = self._waiting.pop(function)
        waiter, _ = waiters.popitem(last=False)
        if waiters:
            self._waiting[function] = waiters  # it is now the last in line
        self._running[function] += 1
        return waiter
