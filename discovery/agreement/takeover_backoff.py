"""Decides for how long a node leaves a stale row to its writer, before it takes the row. No I/O.

A founder must answer all applicants at once. If it lacks CPU time, its row goes stale although it lives. The node that
takes over then has the same work and the same fate, and so on for ever. Two signs therefore add to the wait:

* This node is slow itself, so it would do no better.
* Founders have recently lost the row while they were still alone. Each of them doubles the wait.

A node on time that has seen no such loss takes the row as soon as it is stale. Waiting longer is always safe.
"""

from ..pace import MembershipPace
from ..storage.cluster_row import ClusterRowContents

_TIMEOUTS_MAX = 7
"""The longest additional wait, in multiples of T."""

_RECENT_TIMEOUTS = 12
"""How many times T a founder's loss of the row counts. That is longer than the longest wait."""

_SLOW_PACE = 2
"""The `MembershipPace.factor` above which a node waits longer. A CPU limit that only delays it a little stays below."""


class TakeoverBackoff:
    """Lengthens a node's wait before it takes the cluster's row over, when founders keep losing that row."""

    def __init__(self, timeout: float, pace: MembershipPace) -> None:
        """Start without a row. `timeout` is T in seconds."""
        self._timeout = timeout
        self._pace = pace
        self._row: ClusterRowContents | None = None
        self._losses = 0
        self._lost_at = float("-inf")

    def saw(self, row: ClusterRowContents, now: float) -> None:
        """Record the row that the store has answered with."""
        before = self._row
        self._row = row
        if len(row.addresses) > 1:
            self._losses = 0
        elif before is not None and before.generation != row.generation and _is_awaited_founder(before):
            self._losses = self._recent_losses(now) + 1
            self._lost_at = now

    def seconds(self, now: float) -> float:
        """Return for how long the row must have been stale before this node takes it."""
        for_losses: int = 2 ** min(self._recent_losses(now), _TIMEOUTS_MAX) - 1
        return min(max(for_losses, self._pace.factor - _SLOW_PACE), _TIMEOUTS_MAX) * self._timeout

    def _recent_losses(self, now: float) -> int:
        return self._losses if now < self._lost_at + _RECENT_TIMEOUTS * self._timeout else 0


def _is_awaited_founder(row: ClusterRowContents) -> bool:
    """Return whether a row has one member, for whom several applicants wait."""
    return len(row.addresses) == 1 and len(row.guests) > 2
