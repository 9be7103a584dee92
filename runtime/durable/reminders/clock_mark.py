"""Stores the latest time that a node has seen at a clock jump, for the nodes that did not see that jump.

A node that finds the mark ahead of its own clock knows that reminders may have been planned at that time. It searches
for them at once, after each change of the view, and a last time after `HOLD`. Then it removes the mark.

The mark is a row whose `due` is the negated time. So every poll for reminders begins with it, and reading it costs no
request. Its id names no actor. Nothing is written until a clock jumps.
"""

import uuid

from ringcast._timing.clock import monotonic

from ...activation.wall_clock import JUMP_MIN, WallClock
from ...stores import Outcome, Store, Write
from ...stores.own_rows import claim_own_row

ROW = '["ringcast:latest-date"]'

HOLD = 300.0
"""Seconds for which a mark that is ahead is kept after the last change of the view, so that every owner sees it."""


class ClockMark:
    """One node's use of the mark."""

    def __init__(self, wall_clock: WallClock, node: str) -> None:
        self._wall_clock = wall_clock
        self._node = node
        self._seen = 0.0
        """The mark's time at the last poll; 0 if there was none."""
        self._searched_at: float | None = None
        """When the search for this mark and view began."""
        self._is_spent = False

    def view_changed(self) -> None:
        """Have the search repeated, for the actors that this node has gained."""
        self._searched_at = None
        self._is_spent = False

    def read(self, first_page: list[tuple[float, str]]) -> float:
        """Find the mark in a poll. If a search should begin, return by how many seconds it is ahead, otherwise 0."""
        seen = next((-due for due, row in first_page if row == ROW), 0.0)
        ahead = seen - self._wall_clock.latest()
        if seen != self._seen or ahead < JUMP_MIN:
            self._seen = seen
            self._searched_at = None
            self._is_spent = False
        if ahead < JUMP_MIN or self._is_spent:
            return 0.0
        if self._searched_at is None:
            self._searched_at = monotonic()
            return ahead
        self._is_spent = monotonic() > self._searched_at + HOLD
        return ahead if self._is_spent else 0.0

    async def update(self, store: Store) -> None:
        """Raise the mark after a step, or remove it if it is spent. What fails is left to the next call."""
        wall_clock = self._wall_clock
        peak = wall_clock.peak
        # A clock that has jumped may still be wrong.
        if not (peak or self._is_spent or (wall_clock.has_jumped and not self._seen)):
            return
        claimed = await claim_own_row(store, ROW, self._node)
        wall_time = float(claimed.payload or 0.0)
        if self._is_spent and wall_time == self._seen:
            wall_time = 0.0
        if wall_clock.has_jumped:
            wall_time = max(wall_time, peak, wall_clock.now())
        payload, due = (repr(wall_time).encode(), -wall_time) if wall_time else (None, None)
        written = await store.write(Write(ROW, claimed.ver, uuid.uuid4().bytes, 1, payload, due))
        if written.outcome is Outcome.COMMITTED:
            if wall_time != self._seen:
                self._seen = wall_time
                self._searched_at = None
                self._is_spent = False
            if wall_clock.peak == peak:
                wall_clock.peak = 0.0
