"""Decide whether SQLite commits are fast enough to run on the event loop's thread.

A round trip to the worker thread costs two wake-ups, about as much as an fsync on a good disk. But a commit on the loop
blocks everything else. A few saves may therefore be committed on the loop while all of these hold:

* Recent commits were fast.
* The loop is either nearly idle between commits, or so busy that they take a small share of its time. Beside a busy
  loop, the worker thread would repeatedly wait 5 ms for the GIL.
* There was no recent *stall*, a commit longer than the GIL switch interval. After a stall, the worker thread makes all
  commits for 100 times its duration, so stalls take at most 1% of the loop's time.

A stall is only known afterwards, so the first stalled commit blocks the loop for its whole duration.

References:
    Redis documentation, "Redis persistence": with `appendfsync always`, Redis syncs on its event loop, once per tick.
"""

from __future__ import annotations

__all__ = ["CommitPace"]

FEW = 16
"""Maximum saves in a commit on the loop. Larger groups amortize the round trip to the worker thread."""

QUICK = 0.0005
"""Maximum mean commit time in seconds. A round trip to the worker thread takes about 0.15 ms."""

STALL = 0.005
"""A commit longer than this many seconds is a stall. Equals the default `sys.getswitchinterval()`."""

STALL_PENALTY = 100
"""After a stall, commits use the worker thread for this multiple of the stall's duration."""

IDLE_CPU = 0.00015
"""CPU seconds per save below which the loop counts as otherwise idle.

A durable ask or the set of a dict takes up to half of this, and the handoff to the worker thread takes the rest.
"""

BUSY_SHARE = 0.1
"""Fraction of a busy loop's time that commits may take."""

_RECENT = 1 / 16
"""Weight of the latest commit in the moving average. Durations are capped at `STALL`."""


class CommitPace:
    """Tracks one file's commit times and the loop's load between commits. All times are in seconds."""

    def __init__(self) -> None:
        """Assume a slow disk, so that the first commits use the worker thread."""
        self._mean = 2 * QUICK
        self._stalled_until = float("-inf")
        self._used = 0.0

    def took(self, seconds: float, count: int, now: float) -> None:
        """Record the duration of a commit on either thread.

        Args:
            seconds: The duration.
            count: Number of saves in the commit. Groups larger than `FEW` do not affect the average.
            now: Monotonic time at which the commit ended.
        """
        if count <= FEW:
            self._mean += (min(seconds, STALL) - self._mean) * _RECENT
        if seconds > STALL:
            self._stalled_until = max(self._stalled_until, now + STALL_PENALTY * seconds)

    def may_run_inline(self, count: int, now: float, used: float) -> bool:
        """Return whether a group of saves may be committed on the loop's thread now.

        Args:
            count: Number of saves.
            now: Monotonic time.
            used: Total CPU time of the loop's thread. The next call measures the load from this value.
        """
        between = used - self._used
        self._used = used
        is_small = between < IDLE_CPU * count or between * BUSY_SHARE > self._mean
        return count <= FEW and self.is_quick(now) and is_small

    def is_quick(self, now: float) -> bool:
        """Return whether recent commits were fast."""
        return self._mean < QUICK and now >= self._stalled_until

    def reset_load(self, used: float) -> None:
        """Restart the load measurement after a commit on the loop, whose own CPU time does not count."""
        self._used = used
