"""`MemoryRule`: what becomes of a job's processes at each measurement of their memory. No I/O and no clock.

Beyond the limit, the job is interrupted. It is killed if it goes on growing, or stays there. All sizes are in bytes.
"""

import enum
import math

EXCESS_BYTES = 48 << 20
"""How far beyond the limit the processes are killed. With their growth until then, that stays within 64 MiB."""

GRACE_SECONDS = 10.0
"""How long they may stay beyond the limit."""

INTERRUPT_SECONDS = 0.05
"""How often the job is interrupted meanwhile. It may be at a place where it cannot raise an error."""


class MemoryVerdict(enum.Enum):
    """What must happen after a measurement."""

    LEAVE = enum.auto()
    INTERRUPT = enum.auto()
    KILL = enum.auto()


class MemoryRule:
    """The state of one worker and its descendants. Times are monotonic."""

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._kill_at = math.inf
        self._interrupt_at = -math.inf

    @property
    def is_beyond(self) -> bool:
        """Whether the latest measurement was above the limit."""
        return self._kill_at < math.inf

    def on_measured(self, size: int, now: float) -> MemoryVerdict:
        """Take a measurement, and return what must happen."""
        if size <= self.limit:
            self._kill_at = math.inf
            self._interrupt_at = -math.inf
            return MemoryVerdict.LEAVE
        self._kill_at = min(self._kill_at, now + GRACE_SECONDS)
        if size > self.limit + EXCESS_BYTES or now >= self._kill_at:
            return MemoryVerdict.KILL
        if now < self._interrupt_at:
            return MemoryVerdict.LEAVE
        self._interrupt_at = now + INTERRUPT_SECONDS
        return MemoryVerdict.INTERRUPT
