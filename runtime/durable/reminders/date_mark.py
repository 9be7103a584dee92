"""Keeps the latest date that a node has seen at a step in the store, for the nodes that did not see that step.

A node that finds the mark ahead of its own date knows that reminders may have been planned at that date. It searches
for them at once, after each change of the view, and a last time after `HOLD`. Then it removes the mark.

The mark is a row whose `due` is the negated date. So every poll for reminders begins with it, and reading it costs no
request. Its id names no actor, and earlier releases skip it. Nothing is written until a date steps.
"""

from __future__ import annotations

import uuid
from typing import TYPE_CHECKING

from ringcast.clock import monotonic

from ...activation.wall_clock import JUMP_MIN
from ...stores import Claim, Outcome, Store, Write

if TYPE_CHECKING:
    from ...activation.wall_clock import WallClock

ROW = '["ringcast:latest-date"]'

HOLD = 300.0
"""Seconds for which a mark that is ahead is kept after the last change of the view, so that every owner sees it."""


class DateMark:
    """One node's use of the mark."""

    def __init__(self, dates: WallClock, node: str) -> None:
        """Start without having seen a mark."""
        self._dates, self._node = dates, node
        self._seen = 0.0
        """The mark's date at the last poll; 0 if there was none."""
        self._searched_at: float | None = None
        """When the search for this mark and view began."""
        self._is_spent = False

    def view_changed(self) -> None:
        """Have the search repeated, for the actors that this node has gained."""
        self._searched_at, self._is_spent = None, False

    def read(self, first_page: list[tuple[float, str]]) -> float:
        """Find the mark in a poll. If a search should begin, return by how many seconds it is ahead, otherwise 0."""
        seen = next((-due for due, row in first_page if row == ROW), 0.0)
        ahead = seen - self._dates.latest()
        if seen != self._seen or ahead < JUMP_MIN:
            self._seen, self._searched_at, self._is_spent = seen, None, False
        if ahead < JUMP_MIN or self._is_spent:
            return 0.0
        if self._searched_at is None:
            self._searched_at = monotonic()
            return ahead
        self._is_spent = monotonic() > self._searched_at + HOLD
        return ahead if self._is_spent else 0.0

    async def update(self, store: Store) -> None:
        """Raise the mark after a step, or remove it if it is spent. What fails is left to the next call."""
        dates = self._dates
        peak = dates.peak
        if not (peak or self._is_spent or (dates.has_jumped and not self._seen)):  # this date may still be wrong
            return
        claimed = await store.claim(Claim(ROW, uuid.uuid4().hex, 0, self._node))
        assert claimed is not None, "each claim is of a generation of its own"
        date = float(claimed.payload or 0.0)
        if self._is_spent and date == self._seen:
            date = 0.0
        if dates.has_jumped:
            date = max(date, peak, dates.now())
        payload, due = (repr(date).encode(), -date) if date else (None, None)
        if (
            await store.write(Write(ROW, claimed.ver, uuid.uuid4().bytes, 1, payload, due))
        ).outcome is Outcome.COMMITTED:
            if date != self._seen:
                self._seen, self._searched_at, self._is_spent = date, None, False
            if dates.peak == peak:
                dates.peak = 0.0
