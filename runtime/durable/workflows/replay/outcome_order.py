"""`OutcomeOrder`: the order in which a handler gets the outcomes of its steps. No I/O and no clock.

Each record gets a number when it is saved, and every execution delivers the outcomes in the order of those numbers. The
first execution obeys that rule too, so a replay sees exactly what it saw.

An outcome is *expected* from the moment it is saved. It is *offered* once the handler has reached its step and waits
for it. It is *delivered* when it is offered, and no expected outcome has a lower number.

Numbers are normally whole. Two kinds of outcomes must come before others that have their numbers already, and so get a
fraction: that of a step which a deployment has inserted into the run's past, and a timer of asyncio, which fires
without waiting for the store.
"""

import heapq
import math
from collections.abc import Callable
from typing import NamedTuple

# The gaps between fractional numbers. A float holds both exactly for the first 16 million records of a run.
_INSERTED_STEP_GAP = 2.0**-18
_TIMER_GAP = 2.0**-28


class OutcomePosition(NamedTuple):
    """The number of an outcome, and the name of its record."""

    number: float
    name: str


class OutcomeOrder:
    """The outcomes that one execution has not delivered yet.

    Attributes:
        position: The highest number that has been delivered or skipped.
    """

    __slots__ = ("_expected", "_last_inserted", "_offered", "position")

    def __init__(self, saved: list[tuple[float, str]]) -> None:
        """Expect the outcomes that earlier executions have saved. `saved` is a heap, which this object takes over."""
        self.position = 0.0
        self._last_inserted = 0.0
        # Both are heaps. A delivered outcome stays in `_expected` until `next_expected` comes across it.
        self._expected = saved
        self._offered: list[tuple[float, str]] = []

    def expect(self, number: float, name: str) -> None:
        """Add an outcome that has just been saved."""
        heapq.heappush(self._expected, (number, name))

    def offer(self, number: float, name: str) -> None:
        """Record that the handler waits for a saved outcome."""
        heapq.heappush(self._offered, (number, name))

    @property
    def has_offers(self) -> bool:
        """Whether the handler waits for any saved outcome."""
        return bool(self._offered)

    @property
    def is_empty(self) -> bool:
        """Whether every saved outcome has been delivered or skipped."""
        return not self._offered and (not self._expected or self.next_expected is None)

    @property
    def next_expected(self) -> OutcomePosition | None:
        """The saved outcome that comes next in the history, whether or not the handler has reached its step."""
        expected = self._expected
        while expected:
            number, name = expected[0]
            if number > self.position:
                return OutcomePosition(number, name)
            heapq.heappop(expected)
        return None

    @property
    def deliverable(self) -> str | None:
        """The name of the offered outcome whose turn it is, if any.

        An outcome that was skipped, and whose step is reached after all, has its turn at once.
        """
        if not self._offered:
            return None
        number, name = self._offered[0]
        return None if self._expects_earlier(number) else name

    def _expects_earlier(self, number: float) -> bool:
        """Return whether an outcome with a lower number is still to be delivered."""
        if not self._expected or self._expected[0][0] >= number:  # the usual case, answered quickly
            return False
        expected = self.next_expected
        return expected is not None and expected.number < number

    def deliver(self) -> float:
        """Record that the `deliverable` outcome is delivered, and return its number."""
        number, _ = heapq.heappop(self._offered)
        self.position = max(self.position, number)
        return number

    def deliver_directly(self, number: float) -> bool:
        """Record that an outcome is delivered without being offered first. Return False if it is not its turn."""
        if self._offered or self._expects_earlier(number):
            return False
        if number > self.position:
            self.position = number
        # After each step of a straight workflow this is the only entry. Dropping it now keeps `is_empty` quick.
        expected = self._expected
        if len(expected) == 1 and expected[0][0] == number:
            expected.clear()
        return True

    def skip(self) -> None:
        """Stop waiting for the outcome that `next_expected` has just returned, because no task reaches its step."""
        self.position, _ = heapq.heappop(self._expected)

    def number_inserted_step(self, next_number_after: Callable[[float], float]) -> float:
        """Return a number for the record of an inserted step: after the position, and before the next recorded outcome.

        `next_number_after` returns the lowest number above a given one that a recorded outcome may have.
        """
        last = max(self._last_inserted, self.position)
        self._last_inserted = _number_between(last, next_number_after(last), _INSERTED_STEP_GAP, parts=64)
        return self._last_inserted

    def deliver_timer(self, next_number_after: Callable[[float], float]) -> float:
        """Record that a timer fires now, and return the number for its record: just after the position.

        That is also before any inserted step which is still being saved.
        """
        self.position = _number_between(self.position, next_number_after(self.position), _TIMER_GAP, parts=4096)
        return self.position


def _number_between(low: float, high: float, gap: float, parts: int) -> float:
    """Return `low` plus `gap`, or plus less if `high` is so near that the gap would not fit `parts` times."""
    # A timer that has fired lies just behind the position, and a step that is inserted there must not overtake it.
    return max(low + min(gap, (high - low) / parts), math.nextafter(low, math.inf))


def is_inserted(number: float) -> bool:
    """Return whether a number has a fraction, and so belongs to an inserted step or to a timer."""
    return number % 1 != 0
