"""Restart intensity: a limit on the number of restarts in a time window."""

from collections import deque


class RestartIntensity:
    """A sliding window over restarts.

    A restart counts for `within` seconds, the last instant included, as in Erlang's ``supervisor``.
    """

    __slots__ = ("_max_restarts", "_restart_times", "_within")

    def __init__(self, max_restarts: int, within: float) -> None:
        """Allow `max_restarts` restarts in any `within` seconds."""
        self._max_restarts = max_restarts
        self._within = within
        self._restart_times: deque[float] = deque()

    def record(self, now: float) -> bool:
        """Count a restart, and return whether it exceeds the limit.

        Args:
            now: Monotonic seconds; must not decrease between calls.
        """
        times = self._restart_times
        times.append(now)
        while times[0] < now - self._within:
            times.popleft()
        return len(times) > self._max_restarts

    @property
    def count(self) -> int:
        """The number of restarts in the window, as of the last one."""
        return len(self._restart_times)
