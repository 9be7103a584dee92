"""Decides whether calls bring more work than the event loop can do, so that turns must be paced. No I/O and no clock.

Pacing delays a turn for the time that earlier turns are expected to compute after their awaits. That prevents a
collapse above the node's capacity. Below it, pacing makes calls fail that would have been answered: awaits no longer
overlap, and the loop is idle whenever an estimate was too high.

A long iteration does not tell the two apart, because uneven calls cause those at any load. So this keeps a balance, as
a token bucket does: work adds to the *excess*, and time reduces it. Below the capacity it becomes negative, and that
reserve absorbs the next bunch of calls.
"""

from __future__ import annotations

from typing import Final

TOLERATED: Final = 0.5
"""The seconds of excess at which pacing begins. Until then, all of it may fall into one iteration of the loop."""

RESERVE: Final = 1.5
"""The most seconds of unused time that are remembered."""


class LoopDemand:
    """The work that calls have brought, beyond what the loop has had time for. `now` is in monotonic seconds.

    Attributes:
        is_excessive: Whether turns are to be paced.
        excess: The balance in seconds.
    """

    def __init__(self, now: float) -> None:
        self.is_excessive = False
        self.excess = 0.0
        self._counted_at = now

    @property
    def has_reserve(self) -> bool:
        """Whether the loop has had time for more than the work that was counted."""
        return self.excess < 0

    def add(self, seconds: float, now: float, turn_share: float, uncertainty: float = 0.0) -> None:
        """Count work, or correct an estimate.

        Paced turns get only `turn_share` of the time. Until they are paced, other work is to be counted here instead.
        `uncertainty` is the number of seconds by which the estimates may be too high. They are tolerated in addition.
        """
        available = (turn_share if self.is_excessive else 1.0) * (now - self._counted_at)
        self._counted_at = now
        # Rejected calls count too, so without an upper limit the pacing would long outlast a burst.
        self.excess = min(max(self.excess - available, -RESERVE) + seconds, 2 * TOLERATED + uncertainty)
        if self.excess > TOLERATED + uncertainty:
            self.is_excessive = True

    def queue_emptied(self) -> None:
        """End the pacing if the excess is gone. That says nothing while calls wait, since they are not yet counted."""
        if self.has_reserve:
            self.is_excessive = False
