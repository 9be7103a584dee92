"""Load shedding at the owner: decides when to drop the oldest messages of an overloaded mailbox.

A FIFO queue that is too long serves every message just before its deadline, so the replies arrive too late and the work
is wasted. The oldest messages gain least from being served. They are dropped until the queue keeps up, and the rest are
served in order.

A queue that only paused behind one long turn drains quickly. The decision therefore uses the expected wait: queue
length times the time per turn, measured since the head first used half its timeout. The owner knows only deadlines, so
it takes the newest message's remaining time as the timeout.

That remaining time is an overestimate, because the message and its reply also wait in both nodes' event loops. A margin
of `ROUNDS` iterations of this node's loop allows for this.

References:
    K. Nichols, V. Jacobson, "Controlling Queue Delay", ACM Queue 10 (2012): also drops from the head after a sustained
        delay. Its target is a constant, whereas messages here carry deadlines.
"""

from __future__ import annotations

from typing import Final

LONG: Final = 0.5
"""Measuring starts when the oldest message has less than this fraction of the newest one's remaining time."""
NEAR: Final = 0.3
"""While the queue is too long, messages with less than this fraction of the newest one's time are dropped."""
ROUNDS: Final = 3.0
"""Loop iterations and turns that a message needs as a margin to be answered in time."""
LOOK: Final = 0.05
"""Minimum seconds over which turns are measured."""
HORIZON: Final = 0.5
"""Seconds after which earlier measurements are halved in weight."""


class QueueDelay:
    """The measured service rate of a mailbox whose oldest message has waited long."""

    __slots__ = ("_begun", "_is_behind", "_looked", "_since", "_spare", "_turn", "longest")

    def __init__(self, now: float, begun: int, left: float) -> None:
        """Start at monotonic time `now`, after `begun` turns, with `left` seconds remaining for the newest message."""
        self.longest = left
        """The longest remaining time seen on a newest message, in seconds."""
        self._turn = 0.0
        """Seconds from one turn to the next; 0 while that is not known."""
        self._spare = 0.0
        self._is_behind = False
        """Whether the queue was found too long."""
        self._since = self._looked = now
        self._begun = float(begun)

    def look(self, now: float, begun: int, left: float, away: float) -> None:
        """Update the time per turn. `left` is the newest message's time; `away` is the last loop iteration's."""
        self.longest = max(self.longest, left)
        if now - self._looked > HORIZON:  # the actor was blocked or idle
            self._since, self._begun, self._turn = now, float(begun), 0.0
        self._looked = now
        seconds, turns = now - self._since, begun - self._begun
        if seconds >= LOOK:
            self._turn = seconds / max(turns, 1.0)
            self._spare = min(ROUNDS * (away + self._turn), NEAR * self.longest)
        if seconds > HORIZON:
            self._since, self._begun = now - seconds / 2, begun - turns / 2

    def drops(self, first: float, last: float, waiting: int) -> bool:
        """Return whether to drop the oldest of `waiting` messages, given the first and last one's seconds left."""
        if self._turn == 0.0:
            return False
        if waiting * self._turn > last - self._spare:
            self._is_behind = True
            return first < max(NEAR * last, self._spare)
        return self._is_behind and first < self._spare
