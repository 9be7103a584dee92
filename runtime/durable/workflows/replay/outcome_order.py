"""The order in which a run gets its outcomes. No I/O and no clock.

Each record is numbered when it is saved, and a pass gets the outcomes by their numbers, the first pass like all others.
An outcome is *expected* from when it is saved, and *offered* once the handler has reached its step.

Two kinds of outcomes must come before others that are numbered already, and so get a fraction: that of a step which a
release has added to the part that the run has behind it, and a timer of asyncio, which cannot wait for the store.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable

_STEP, _TIMER = 2.0**-18, 2.0**-28
"""The distances between inserted outcomes. Both are exact for the first 16 million records of a run."""

Place = tuple[float, str]
"""The number and the name of an outcome."""


class OutcomeOrder:
    """The outcomes that one pass has not got yet.

    Attributes:
        position: The highest number that the pass has got, or has passed over.
    """

    __slots__ = ("_expected", "_inserted", "_offered", "position")

    def __init__(self, saved: Iterable[Place] = ()) -> None:
        """Expect the outcomes that earlier passes have saved."""
        self.position = self._inserted = 0.0
        self._expected = sorted(saved)
        self._offered: list[Place] = []

    def expect(self, number: float, name: str) -> None:
        """Note an outcome that has just been saved."""
        heapq.heappush(self._expected, (number, name))

    def offer(self, number: float, name: str) -> None:
        """Note that the handler waits for a saved outcome."""
        heapq.heappush(self._offered, (number, name))

    @property
    def has_offers(self) -> bool:
        """Whether the handler waits for any saved outcome."""
        return bool(self._offered)

    @property
    def is_empty(self) -> bool:
        """Whether no outcome is left to get."""
        return not self._offered and (not self._expected or self.head is None)

    @property
    def head(self) -> Place | None:
        """The next expected outcome."""
        expected = self._expected
        while expected and expected[0][0] <= self.position:
            heapq.heappop(expected)
        return expected[0] if expected else None

    @property
    def due(self) -> str | None:
        """The offered outcome whose turn it is. One that was passed over, and is reached after all, comes at once."""
        if self._offered and ((head := self.head) is None or self._offered[0][0] <= head[0]):
            return self._offered[0][1]
        return None

    def give(self) -> float:
        """Note that the pass has got the outcome that is `due`, and return its number."""
        number, _ = heapq.heappop(self._offered)
        self.position = max(self.position, number)
        return number

    def give_at_once(self, number: float) -> bool:
        """Do the same for an outcome that was not offered, if it is its turn. Return whether it was."""
        expected = self._expected
        if self._offered or (expected and expected[0][0] < number and (head := self.head) and head[0] < number):
            return False
        if number > self.position:
            self.position = number
        if len(expected) == 1 and expected[0][0] == number:  # as after each step of a straight run
            expected.clear()
        return True

    def pass_over(self) -> None:
        """Stop waiting for the `head`, which the code does not reach."""
        self.position, _ = heapq.heappop(self._expected)

    def insert_step(self) -> float:
        """Return the number for a record that comes before all expected ones."""
        self._inserted = max(self._inserted, self.position) + _STEP
        return self._inserted

    def give_timer(self) -> float:
        """Note that a timer fires now, and return the number for its record."""
        self.position += _TIMER
        return self.position


def is_inserted(number: float) -> bool:
    """Return whether a record's number comes from `OutcomeOrder.insert_step` or `OutcomeOrder.give_timer`."""
    return number % 1 != 0
