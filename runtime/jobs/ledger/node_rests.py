"""`NodeRests`: keeps a node on which a function always fails from taking all its jobs. No I/O and no clock.

Such a machine, as with a full disk, always has a free process. So while another host does better, it gets one job at a
time, and rests after each failure. Its first success ends that.
"""

import math
from collections.abc import Iterator, Sequence
from typing import NamedTuple

RESTS = (1.0, 4.0, 15.0, 60.0)
"""The seconds after a node's second, third, fourth and further failure in a row."""

ROUNDING = 1e-5
"""Seconds by which a job that was granted in the same write as a failure may seem to have begun before it."""


class _Streak(NamedTuple):
    """How many attempts have failed one after the other, and when the latest did."""

    length: int
    at: float

    @property
    def is_failing(self) -> bool:
        return self.length > 1

    @property
    def rest_ends(self) -> float:
        return self.at + RESTS[min(self.length - 2, len(RESTS) - 1)]


_NO_STREAK = _Streak(0, -math.inf)


class NodeRests:
    """The recent failures of one function, by node. Times are Unix seconds."""

    def __init__(self) -> None:
        self._streaks: dict[str, _Streak] = {}

    def count(self, node: str, began: float, now: float, *, has_failed: bool) -> None:
        """Record how an attempt has ended. Those that fail side by side count once, as a burst of bad jobs does."""
        streak = self._streaks.get(node, _NO_STREAK)
        if not has_failed:
            self.forget(node)
        elif began >= streak.at - ROUNDING:
            self._streaks[node] = _Streak(streak.length + 1, now)

    def forget(self, node: str) -> None:
        """Treat a node as healthy."""
        self._streaks.pop(node, None)

    def allowed(self, node: str, hosts: Sequence[str], now: float) -> float:
        """Return how many jobs a node may hold now."""
        streak = self._streaks.get(node, _NO_STREAK)
        if not streak.is_failing or all(self._streaks.get(host, _NO_STREAK).is_failing for host in hosts):
            return math.inf
        return int(now >= streak.rest_ends)

    def ends(self) -> Iterator[float]:
        """Yield the end of each node's latest rest."""
        return (streak.rest_ends for streak in self._streaks.values() if streak.is_failing)
