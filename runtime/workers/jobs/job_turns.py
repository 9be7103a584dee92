"""`JobTurns`: decides which waiting job gets a process next. No I/O and no clock.

A free process goes to the function with the fewest running jobs, so that long jobs do not collect all processes. Equals
take turns, and a function that has been passed over for `PASSED_OVER_MAX` goes first. The jobs of one function start in
order. When all processes are busy, a function without a running job gets an extra one.
"""

from collections import Counter, OrderedDict
from collections.abc import Collection, Mapping
from itertools import takewhile

PASSED_OVER_MAX = 10.0
"""Seconds for which functions with fewer running jobs may overtake another."""


class JobTurns[W]:
    """The running and waiting jobs of one node. A waiter is any hashable value that stands for a job.

    Attributes:
        running: The number of jobs that have a turn.
        allowed: How many jobs may run without an extra process. It is below the limit while memory is short.
    """

    def __init__(self, limit: int) -> None:
        """Allow `limit` running jobs, or up to twice as many with the extra processes."""
        self.running = 0
        self.allowed = limit
        self._limit = limit
        self._running: Counter[str] = Counter()
        self._waiting: dict[str, OrderedDict[W, None]] = {}
        """The waiters of each function that has any. The function whose turn is next comes first."""
        self._passed_over_at: dict[str, float] = {}
        """When each waiting function was first overtaken since its last start."""

    @property
    def free(self) -> int:
        """How many more jobs could start without an extra process."""
        return max(self.allowed - self.running, 0)

    @property
    def waiting(self) -> Mapping[str, Collection[W]]:
        """The waiters of each function that has any, the oldest first."""
        return self._waiting

    def add(self, function: str, waiter: W) -> None:
        """Queue a job."""
        self._waiting.setdefault(function, OrderedDict())[waiter] = None

    def remove(self, function: str, waiter: W) -> None:
        """Forget a job, whether it waits or runs. Call this once for each."""
        waiters = self._waiting.get(function)
        if waiters is None or waiter not in waiters:
            self._running[function] -= 1
            self.running -= 1
            return
        del waiters[waiter]
        if not waiters:
            del self._waiting[function]
            self._passed_over_at.pop(function, None)

    def start_next(self, now: float) -> W | None:
        """Return a waiter that may start now and count it as running, or return None."""
        running = self.running
        if not self._waiting or running >= 2 * self._limit:
            return None
        function = self._choose_for_free_process(now) if running < self.allowed else self._choose_for_extra_process()
        if function is None:
            return None

        self._passed_over_at.pop(function, None)
        waiters = self._waiting.pop(function)
        waiter, _ = waiters.popitem(last=False)
        if waiters:
            self._waiting[function] = waiters  # it is now the last in line
        self._running[function] += 1
        self.running += 1
        return waiter

    def _choose_for_free_process(self, now: float) -> str:
        # Whoever overtakes a function overtakes all before it, so the first in line has been passed over longest.
        first = next(iter(self._waiting))
        if len(self._waiting) == 1 or now - self._passed_over_at.get(first, now) >= PASSED_OVER_MAX:
            return first
        chosen = min(self._waiting, key=self._running.__getitem__)
        for overtaken in takewhile(lambda function: function != chosen, self._waiting):
            self._passed_over_at.setdefault(overtaken, now)
        return chosen

    def _choose_for_extra_process(self) -> str | None:
        return next((function for function in self._waiting if not self._running[function]), None)
