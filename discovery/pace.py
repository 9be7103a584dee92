"""Measures how late the membership's timers run, so that a node which lacks CPU time asks less of others. No I/O.

Requests are repeated at fixed intervals, and an answer that is missing for a fixed time raises a doubt. Among nodes
that lack CPU time, each repetition and each doubt makes more work, and so more answers late. They may never recover.
Such a node therefore stretches those intervals by a factor, which is 1 on a node whose timers run on time.

Leases, promises and the other times on which safety rests are never stretched. Probes use this factor or that of
`swim/health.py`, whichever is larger.
"""

from .profile import Profile

_ON_TIME_RETRIES = 0.15
"""The share of the retry interval by which timers may be late on average, without any effect."""

_FACTOR_MAX = 8.0
"""The largest factor. It is also the number of timers in the average, so that a single pause changes nothing."""


class MembershipPace:
    """One node's average delay. Its state machines share one instance.

    Attributes:
        factor: From 1 to 8; the number by which this node multiplies its pauses and its timeouts.
    """

    def __init__(self, profile: Profile) -> None:
        """Start on time."""
        self.factor = 1.0
        self._on_time = _ON_TIME_RETRIES * profile.retry
        self._average = 0.0
        """The average delay, in multiples of `_on_time`."""

    def record_delay(self, seconds: float) -> None:
        """Record by how many seconds a timer has run late."""
        delay = min(max(seconds, 0.0) / self._on_time, _FACTOR_MAX)
        self._average += (delay - self._average) / _FACTOR_MAX
        self.factor = max(self._average, 1.0)
