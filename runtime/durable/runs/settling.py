"""The runs' share in their row's `due`, which alone says when an inactive actor is needed.

* Every write of a row with runs makes it due at once, since a run may be under way, or a condition may have come true.
* When all runs have rested for a while, one further write *settles* the row: it is due at their first deadline.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from contextvars import Context

from ...activation.conditions import Condition
from ..row_items import AT_ONCE
from .journal import Journal
from .steps import QUIET
from .table import RunTable

SETTLE = 2 * QUIET
"""Seconds between two looks for runs that have come to rest."""


class Settling:
    """Finds out when the runs of one activation have come to rest, and saves that.

    Attributes:
        saved_due: The runs' share in the row's `due`, as far as this activation has written or read that.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, table: RunTable, journal: Journal) -> None:
        """Start with a row that is never due."""
        self.saved_due = math.inf
        self._loop, self._table, self._journal = loop, table, journal
        self._timer: asyncio.TimerHandle | None = None
        self._has_waited = self._is_stopped = False

    @property
    def due(self) -> float:
        """The Unix time at which the runs need an activation, or infinity."""
        return min([self.saved_due, *self.deadlines()]) if self._table else math.inf

    def due_in_row(self) -> float:
        """Return the runs' share in the `due` of the next write."""
        if not self._table.will_have_runs:
            return math.inf
        return AT_ONCE if self._table.settled_at is None else self._table.settled_at

    def note_wait(self) -> None:
        """Note that a run has begun to wait. Until one has, none can rest."""
        self._has_waited = True
        self.look_soon()

    def look_soon(self) -> None:
        """Look for runs that rest, a little later."""
        if self._has_waited and self._timer is None and not self._is_stopped:
            self._timer = self._loop.call_later(SETTLE, self._look, context=Context())

    def stop(self) -> None:
        """Look no more."""
        self._is_stopped = True
        if self._timer is not None:
            self._timer.cancel()

    def _look(self) -> None:
        self._timer = None
        resting = [run for run in self._table if run.is_resting]
        is_settling = len(resting) == len(self._table) and self.saved_due == AT_ONCE
        if resting and (is_settling or not all(run.head.is_resting for run in resting)):
            self._journal.write(self.stage)
        if any(run.current and run.current.waits and not run.trouble and not run.is_resting for run in self._table):
            self.look_soon()

    def stage(self) -> None:
        """Have the open transaction mark the runs that rest, and settle the row if all do."""
        table = self._table
        resting = [run for run in table if run.is_resting]
        for run in resting:
            if not run.head.is_resting:
                table.stage(run, is_resting=True, lost=0)
        if len(resting) == len(table) and self.saved_due == AT_ONCE and not self._has_true_condition():
            table.settled_at = min(self.deadlines(), default=math.inf)

    def _waits(self) -> Iterator[tuple[float | None, Condition | None]]:
        return (wait for run in self._table if run.current for wait in run.current.waits.values())

    def deadlines(self) -> Iterator[float]:
        """Yield the Unix times for which runs wait."""
        return (due for due, _ in self._waits() if due is not None)

    def _has_true_condition(self) -> bool:
        try:
            return any(condition is not None and condition() for _, condition in self._waits())
        except Exception:  # which ends its wait too
            return True
