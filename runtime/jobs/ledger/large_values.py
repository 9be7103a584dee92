"""`LargeValueRests`: keeps a ledger's writes free for its small jobs. No I/O and no clock.

A ledger makes one write at a time, and a job needs about four steps. If each of them also carried another job's large
value, it would take many times as long. So while a function has small jobs too, a rest follows each large write, in
which large arguments, results and emitted items wait.
"""

import math

LARGE_BYTES = 64 << 10
"""The size from which a value waits for the end of a rest."""

WRITE_BYTES = 256 << 10
"""A step takes no further values beyond this, unless they are tiny."""

TINY_BYTES = 2048

REST_FACTOR = 2
"""A rest is so many times as long as its write."""

LONGEST_REST = 1.0
"""In seconds. A write may also have been slow because the store was away."""

SMALL_JOBS_SECONDS = 1.0
"""For how long after a small job another is expected."""


class LargeValueRests:
    """The rests of one ledger. Times are monotonic."""

    def __init__(self) -> None:
        self._rest_ends = -math.inf
        self._small_job_at = -math.inf

    def on_small_job(self, now: float) -> None:
        """Note that a job has been enqueued, or has ended, without a large value."""
        self._small_job_at = now

    def on_large_write(self, began: float, ended: float) -> None:
        """Begin a rest. What this write has taken from an earlier rest is made up for."""
        left = max(self._rest_ends - began, 0)
        self._rest_ends = ended + min(left + REST_FACTOR * (ended - began), LONGEST_REST)

    def seconds_left(self, now: float) -> float:
        """Return for how long large values must wait."""
        return max(min(self._rest_ends, self._small_job_at + SMALL_JOBS_SECONDS) - now, 0)


def fits_into_write(size: int, taken: int, *, is_resting: bool) -> bool:
    """Return whether values of some `size` may join a step that has `taken` so many bytes of others."""
    return size <= TINY_BYTES or (taken < WRITE_BYTES and not (is_resting and size >= LARGE_BYTES))
