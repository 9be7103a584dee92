"""`MemoryRule`: keeps the resident memory of one process near a limit. No I/O and no clock.

Linux can refuse an allocation only by ``RLIMIT_DATA``, which counts reserved addresses, and libraries reserve far more
than they use. So that limit moves with each measurement, to what is reserved now plus a *headroom*:

* Within the limit, the headroom is the room that is left plus a margin, because a library may need a buffer of which
  it touches little. It never exceeds the limit, so that a single larger block is refused.
* Beyond the limit, the headroom is not renewed, and the process is interrupted. What is left serves its clean-up.

A process is killed at once if it grows on in addresses that it has reserved earlier. It is killed after `GRACE_SECONDS`
beyond the limit if it is *defiant*: it has not taken notice, or has grown since. So a job may catch its `MemoryError`
and work on with the data that it has. All sizes are in bytes.
"""

from __future__ import annotations

import enum
import math
from typing import NamedTuple

EXCESS_BYTES = 64 << 20
EXCESS_SHARE = 0.25
"""A process should never exceed its limit by more than the larger of these."""

MARGIN_SHARE = 17 / 32
"""The share of that excess which may be allocated. It covers a buffer of the OpenBLAS in NumPy and SciPy, 32 MiB."""

KILL_SHARE = 13 / 16
"""The share of that excess at which a process is killed. The rest is for its growth between two measurements."""

CLEANUP_BYTES = 8 << 20
"""The least that a process may still allocate after it was first seen beyond its limit."""

TOLERATED_BYTES = CLEANUP_BYTES // 2
"""By how much a process may grow after it has taken notice, without counting as defiant."""

GRACE_SECONDS = 10.0
"""How long a defiant process may stay beyond its limit."""

INTERRUPT_SECONDS = 0.1
"""How often a process is interrupted until it has taken notice."""

GROWTH_BYTES = 1 << 19
"""A process counts as growing if one of its sizes has risen by more than this since the previous measurement."""

SPIN_SECONDS = 0.5
"""For how long a process must have been busy in the kernel, without a new reservation, to count as refused."""

SPIN_BYTES = 130 << 20
"""The headroom that such a process gets for a moment. Other builds of OpenBLAS ask for 128 MiB until they get them."""


class MemorySample(NamedTuple):
    """One measurement of a process's private memory. `resident` includes what has been swapped out."""

    reserved: int
    resident: int


class MemoryVerdict(enum.Enum):
    """What must happen to a process after a measurement."""

    LEAVE = enum.auto()
    INTERRUPT = enum.auto()
    KILL = enum.auto()


class MemoryRule:
    """The state of one process. Times are monotonic.

    Attributes:
        data_limit: The ``RLIMIT_DATA`` that the process should have after the latest measurement.
        is_growing: Whether the next measurement should follow soon.
        spin_check_at: When to call `on_cpu_times` next.
    """

    def __init__(self, limit: int, *, can_take_notice: bool = True) -> None:
        """A process that cannot take notice, such as a job's subprocess, is never interrupted and never defiant."""
        self.data_limit = limit
        self.is_growing = False
        self.spin_check_at = -math.inf
        self._limit = limit
        self._can_take_notice = can_take_notice
        self._excess = max(EXCESS_BYTES, int(EXCESS_SHARE * limit))
        self._latest = MemorySample(0, 0)
        self._kill_at = math.inf
        """The end of the grace period. It is infinite while the process is within its limit."""
        self._kill_bytes = 0
        self._final_data_limit = 0
        """The `data_limit` for as long as the process is beyond its limit."""
        self._tolerated_bytes = math.inf
        """The resident size above which the process is defiant."""
        self._interrupt_at = math.inf
        self._at_spin_check: tuple[int, int, int] | None = None
        """The reserved bytes, the user time and the system time at the previous `on_cpu_times`."""

    def on_measured(self, sample: MemorySample, now: float) -> MemoryVerdict:
        """Take a measurement, update `data_limit`, and return what else must happen."""
        growth = max(sample.reserved - self._latest.reserved, sample.resident - self._latest.resident)
        self.is_growing = growth > GROWTH_BYTES
        self._latest = sample
        headroom = self._limit - sample.resident + int(MARGIN_SHARE * self._excess)
        if sample.resident <= self._limit:
            self._kill_at = math.inf
            self._tolerated_bytes = math.inf
            self.data_limit = sample.reserved + min(headroom, self._limit)
            return MemoryVerdict.LEAVE

        if self._kill_at == math.inf:
            self._kill_at = now + GRACE_SECONDS
            self._kill_bytes = max(self._limit + int(KILL_SHARE * self._excess), sample.resident + CLEANUP_BYTES)
            self._final_data_limit = sample.reserved + max(headroom, CLEANUP_BYTES)
            if self._can_take_notice:
                self._interrupt_at = now
                self._tolerated_bytes = 0
        self.data_limit = self._final_data_limit
        if sample.resident > self._kill_bytes or (self._is_defiant and now >= self._kill_at):
            return MemoryVerdict.KILL
        if now >= self._interrupt_at:
            self._interrupt_at = now + INTERRUPT_SECONDS
            return MemoryVerdict.INTERRUPT
        return MemoryVerdict.LEAVE

    @property
    def _is_defiant(self) -> bool:
        return self._latest.resident > self._tolerated_bytes

    def on_announced(self, size: int) -> None:
        """Count a reservation that is about to be granted as made, so that it leaves the headroom for the next one."""
        if self._kill_at == math.inf and self._latest.reserved + size <= self.data_limit:
            self.data_limit += size

    def on_noticed(self) -> None:
        """Stop interrupting a process that has got its `MemoryError`, and tolerate its latest size."""
        self._interrupt_at = math.inf
        self._tolerated_bytes = self._latest.resident + TOLERATED_BYTES if self._kill_at < math.inf else math.inf

    def on_cpu_times(self, user: int, system: int, now: float) -> None:
        """Raise `data_limit` until the next measurement, if the process seems to repeat a refused allocation.

        The kernel does not count refusals, so this is a guess. A wrong one is harmless, because the resident memory is
        still watched. The two times are totals, in any unit.
        """
        reserved = self._latest.reserved
        before = self._at_spin_check
        self._at_spin_check = reserved, user, system
        self.spin_check_at = now + SPIN_SECONDS
        if before is None or self._is_defiant:
            return
        reserved_before, user_before, system_before = before
        # A loop around a refused system call spends at least a quarter of its time in the kernel.
        is_in_kernel = 3 * (system - system_before) > user - user_before
        if is_in_kernel and reserved == reserved_before:
            self.data_limit = max(self.data_limit, reserved + SPIN_BYTES)
