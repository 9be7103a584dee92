"""Decides whether calls bring more work than the event loop can do, so that turns must be paced. No I/O and no clock.

Pacing delays a turn for the time that earlier turns are expected to compute after their awaits. That prevents a
collapse above the node's capacity. Below it, pacing makes calls fail that would have been answered: awaits no longer
overlap, and the loop is idle whenever an estimate was too high.

A long iteration does not tell the two apart, because uneven calls cause those at any load. So this keeps a balance, as
a token bucket does: work adds to the *excess*, and time reduces it. Below the capacity it becomes negative, and that
reserve absorbs the next bunch of calls.
"""

from typing import Final

TOLERATED_EXCESS: Final = 0.5
"""The seconds of excess at which pacing begins. Until then, all of it may fall into one iteration of the loop."""

RESERVE_MAX: Final = 1.5
"""The most seconds of unused time that are remembered."""


class LoopDemand:
    """The work that calls have brought, beyond what the loop has had time for. `now` is in monotonic seconds.

    Attributes:
        excess: The balance in seconds.
    """

    def __init__(self, now: float) -> None:
        self.excess = 0.0
        self._uncertainty = 0.0
        self._counted_at = now

    @property
    def is_excessive(self) -> bool:
        """Whether the excess is more than is tolerated."""
        return self.excess > TOLERATED_EXCESS + self._uncertainty

    @property
    def has_reserve(self) -> bool:
        """Whether the loop has had time for more than the work that was counted."""
        return self.excess < 0

    def add(self, seconds: float, now: float, turn_share: float, uncertainty: float = 0.0) -> None:
        """Count work, or correct an estimate; see `OverloadController.on_work`."""
        available = turn_share * (now - self._counted_at)
        self._uncertainty = uncertainty
        self._counted_at = now
        # Rejected calls count too, so without an upper limit the pacing would long outlast a burst.
        self.excess = min(max(self.excess - available, -RESERVE_MAX) + seconds, 2 * TOLERATED_EXCESS + uncertainty)
