"""The rule of overload, for every line in which calls wait. No I/O and no clock.

A FIFO line that is too long starts each call just before its deadline, so all its work is wasted. A `Line` measures how
long turns take, and answers two questions:

* `starts`: has the call at the head enough time left for its own turn?
* `admits`: would a new call get through those ahead of it in time? If not, its caller need not wait to learn that.

Refusals keep the order of the other calls. An estimate alone is no proof, because the line may only have paused, or
hold quick calls behind slow ones. So a line refuses only after a call has missed its deadline there. It never refuses
a call that is alone or has no deadline. Its owner discards it when the overload ends.

References:
    J. D. C. Little, "A Proof for the Queuing Formula L = λW", Operations Research 9 (1961).
    K. Nichols, V. Jacobson, "Controlling Queue Delay", ACM Queue 10 (2012): also drops from the head after a sustained
        delay. Its target is a constant, whereas calls here carry deadlines.
"""

from collections.abc import Iterable
from typing import Final

BEHIND_FRACTION: Final = 0.5
"""A line is worth measuring once a call has waited this fraction of its timeout."""
TOO_LONG_FRACTION: Final = 0.85
"""A line is too long if it takes more than this fraction of the time that its newest call has."""
WAIT_FRACTION: Final = 0.6
"""Fraction of a new call's time that those ahead of it may take under overload. The rest is for its turn and reply."""
MARGIN_FRACTION: Final = 0.3
"""Fraction of the newest call's time that the head of a line that is too long must have left.

It allows for what the line cannot see: the time that a call and its reply spend in event loops and on the network.
"""
MARGIN_TURNS: Final = 2.0
"""Turns that a call must have time for when it starts under overload, because turns vary."""
SAMPLES_MIN: Final = 3
"""Turns, or missed deadlines, that are more than chance."""
CALLS_AHEAD_MIN: Final = 4
"""With fewer calls ahead, a line does not begin to refuse: a timeout tells the caller more."""
HALF_LIFE_TURNS: Final = 32
"""Turns after which earlier measurements are halved in weight. Overload also ends after as many without a refusal."""
HALF_LIFE_SECONDS: Final = 1.0
"""Seconds that a measurement covers before it is halved, since the ends of quick turns are seen in batches."""
CALM_SECONDS: Final = 5.0
"""Seconds without a refusal or a missed deadline that the end of overload takes at least."""
OUTLIER_TURNS: Final = 4.0
"""The longest turn counts as at most this many of the others, because it may have been a pause."""
OUTLIER_SECONDS: Final = 0.5
"""Seconds that the longest turn may count as in any case: it may not end, or stand for a batch of replies."""
RECOUNT_INTERVAL: Final = 0.1
"""Seconds for which a count of the calls that will expire is used, because making it takes a pass over the line."""


class TurnTime:
    """The recent mean duration of turns."""

    __slots__ = ("_longest", "_others", "count")

    def __init__(self) -> None:
        self.count = self._longest = self._others = 0.0

    def add(self, seconds: float) -> None:
        """Count a turn."""
        total = self._others + self._longest
        # Halving now would part a batch from the time that it took.
        is_in_batch = seconds * HALF_LIFE_TURNS * self.count < total
        if self.count >= HALF_LIFE_TURNS and total >= HALF_LIFE_SECONDS and not is_in_batch:
            self.count = self.count / 2
            self._longest = self._longest / 2
            self._others = self._others / 2
        self._others += min(seconds, self._longest)
        self._longest = max(seconds, self._longest)
        self.count += 1

    @property
    def usual(self) -> float:
        """Seconds for each turn; 0 until `SAMPLES_MIN` have been counted."""
        return self._mean(self._others, self._longest, self.count, 0.0) if self.count >= SAMPLES_MIN else 0.0

    def including(self, running: float) -> float:
        """Return the seconds for each turn, with one that has been `running` for so long and has not ended."""
        others = self._others + min(running, self._longest)
        return self._mean(others, max(running, self._longest), self.count + 1, OUTLIER_SECONDS)

    @staticmethod
    def _mean(others: float, longest: float, count: float, least: float) -> float:
        return (others + min(longest, max(OUTLIER_TURNS * others / max(count - 1, 1.0), least))) / count


class Line:
    """The measurements of a line since it fell behind. `now` is in monotonic seconds, and `left` until a deadline.

    Attributes:
        is_refusing: Whether it has refused a call.
    """

    __slots__ = ("_expiring", "_handlers", "_late", "_late_at", "_running", "_seen", "_turns", "is_refusing")

    def __init__(self, now: float) -> None:
        self.is_refusing = False
        self._turns = TurnTime()
        """From the end of one turn to the end of the next, however many run at once."""
        self._handlers: dict[str, TurnTime] = {}
        self._running = 0.0
        """Busy seconds since the last turn ended."""
        self._late = 0
        self._late_at = self._seen = now
        self._expiring = 0, now
        """How many of the waiting calls will expire before their turn, and until when that count is used."""

    # ---- events ----------------------------------------------------------------------------------

    def advance(self, now: float, *, was_busy: bool = True) -> None:
        """Let time pass. It counts only if the line had work, so that a rarely used one does not look slow."""
        if was_busy:
            self._running += now - self._seen
        self._seen = now

    def served(self, handler: str, now: float, seconds: float | None = None, *, turns: int = 1) -> None:
        """Note the end of a turn, or of some `turns` that end together. Where turns overlap, give its `seconds`."""
        self.advance(now)
        if handler not in self._handlers:
            self._handlers[handler] = TurnTime()
        self._handlers[handler].add(self._running if seconds is None else seconds)
        for _ in range(turns):
            self._turns.add(self._running / turns)
        self._running = 0.0

    def missed(self, now: float) -> None:
        """Note that a call has missed its deadline."""
        self._late += 1
        self._late_at = now

    # ---- decisions -------------------------------------------------------------------------------

    def starts(self, handler: str, left: float, behind: int, newest: float, now: float) -> bool:
        """Return whether to start the call at the head. `behind` calls follow it, and the last has `newest` left."""
        own = self._usual(handler)
        turn = self._turns.usual
        is_long = behind * turn > TOO_LONG_FRACTION * newest
        if not (self._late and behind and turn and (is_long or self.is_refusing)):
            return True
        needed = own
        if self._late >= SAMPLES_MIN:  # to refuse a handler that is quicker than the others would save little
            needed = max(MARGIN_TURNS * own, MARGIN_FRACTION * newest * min(own / turn, 1.0) if is_long else 0.0)
        return left >= min(needed, (own + newest) / 2, newest) or self._refuse(now)

    def unexpired(self, ahead: int, deadlines: Iterable[float], left: float, now: float) -> int:
        """Return how many of `ahead` calls will take a turn, given the `deadlines` of those that wait, in order.

        That matters only to a call with far more time `left` than they had, which outlasts them.
        """
        if self.wait(ahead) <= WAIT_FRACTION * left:
            return ahead
        if now >= self._expiring[1]:
            turn = self.wait(1)
            expiring = 0
            begins = now + turn
            for deadline in deadlines:
                if deadline < begins:
                    expiring += 1
                else:
                    begins += turn
            self._expiring = expiring, now + RECOUNT_INTERVAL
        return max(ahead - self._expiring[0], 1)

    def admits(self, ahead: int, left: float, now: float) -> bool:
        """Return whether a call may join the line behind `ahead` others."""
        if not self._late or ahead < (1 if self.is_refusing else CALLS_AHEAD_MIN):
            return True
        return self.wait(ahead) <= WAIT_FRACTION * left or self._refuse(now)

    def wait(self, ahead: int) -> float:
        """Return a low estimate of the seconds that `ahead` calls take."""
        return ahead * self._turns.including(self._running)

    def is_over(self, now: float) -> bool:
        """Return whether the line has kept up for so long that it need not be measured any more."""
        return now - self._late_at >= max(CALM_SECONDS, self.wait(HALF_LIFE_TURNS))

    def _usual(self, handler: str) -> float:
        return self._handlers[handler].usual if handler in self._handlers else 0.0

    def _refuse(self, now: float) -> bool:
        self.is_refusing = True
        self.missed(now)
        return False
