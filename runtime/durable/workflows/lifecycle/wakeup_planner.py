"""The runs' share in their row's `due`, which alone says when an inactive actor is needed.

* Every write of a row with runs makes it due at once, since a run may be under way, or a condition may have come true.
* When all runs may leave memory, one further write *settles* the row: it is due at their first deadline.
* A row whose runs wait for children and for nothing else is `PARKED`; see `parents`.
* A row with a failed or a blocked run stays due, so that each new owner lists that run; see `aside`.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable, Iterator
from contextvars import Context

from ...rows.row_items import AT_ONCE, PARKED
from ..history.run_table import RunTable, WorkflowRun
from ..history.status import RunEvent
from ..replay.active_step import StepWait
from ..steps.waits import QUIET, Idleness
from .history_writer import HistoryWriter

SETTLE = 2 * QUIET
"""Seconds between two looks for runs that have come to rest."""

PARKED_MAX = 12 * 3600.0
"""Seconds after which a parent is activated whose row has another due time, and so cannot be `PARKED`. After a rollback
to release 0.3 no child wakes it, and a child's result is kept for a day."""


class WakeupPlanner:
    """Finds out when the runs of one activation have come to rest, and saves that.

    Attributes:
        saved_due: The runs' share in the row's `due`, as far as this activation has written or read that.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, table: RunTable, writer: HistoryWriter) -> None:
        """Start with a row that is never due."""
        self.saved_due = math.inf
        self._loop, self._table, self._writer = loop, table, writer
        self._timer: asyncio.TimerHandle | None = None
        self._has_waited = self._is_stopped = self._has_written = False

    @property
    def due(self) -> float:
        """The Unix time at which the runs need an activation, or infinity."""
        return min([self.saved_due, *self.deadlines()]) if self._table else math.inf

    @property
    def _staged_due(self) -> float:
        if not self._table.will_have_runs:
            return math.inf
        return AT_ONCE if self._table.settled_at is None else self._table.settled_at

    def due_in_row(self, other: float | None, now: Callable[[], float]) -> float | None:
        """Return the `due` of the next write, given that of the row's other work."""
        due = min(self._staged_due, math.inf if other is None else other)
        if due != AT_ONCE and self._table.will_have_runs and any(wait.is_child for wait in self._waits()):
            return PARKED if due == math.inf else min(due, now() + PARKED_MAX)
        return None if due == math.inf else due

    def commit(self) -> None:
        """Note that the open transaction was written. Call it before `RunTable.commit`."""
        self.saved_due, self._has_written = self._staged_due, True
        if self.saved_due == AT_ONCE:
            self.check_soon()

    def unsettle(self) -> None:
        """Have the open transaction make the row due at once."""
        if self._table and not (self._has_written and self.saved_due == AT_ONCE):
            self._table.settled_at = AT_ONCE

    def note_wait(self) -> None:
        """Note that a run has begun to wait. Until one has, none can rest."""
        self._has_waited = True
        self.check_soon()

    def check_soon(self) -> None:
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
        rests = {run: idleness_of(run) for run in self._table}
        is_settling = self.saved_due == AT_ONCE and bool(rests) and all(rest.may_leave for rest in rests.values())
        if is_settling or any(rest.is_waiting and not run.header.is_suspended for run, rest in rests.items()):
            self._writer.add(self.stage, None)
        if any(
            run.execution and run.execution.waits.all and not (run.stop_reason or rests[run].may_leave) for run in rests
        ):
            self.check_soon()

    def stage(self) -> None:
        """Have the open transaction mark the runs that wait, and settle the row if all may leave memory."""
        table, may_leave = self._table, True
        for run in table:
            rest = idleness_of(run)
            may_leave &= rest.may_leave
            if rest.is_waiting and not run.header.is_suspended:
                table.stage(run, RunEvent.RESTED)
        if may_leave and self.saved_due == AT_ONCE and not self.has_true_condition():
            table.settled_at = min(self.deadlines(), default=math.inf)

    def _waits(self) -> Iterator[StepWait]:
        return (
            wait for run in self._table if run.execution and not run.stop_reason for wait in run.execution.waits.all
        )

    def deadlines(self) -> Iterator[float]:
        """Yield the Unix times for which runs wait."""
        return (wait.due for wait in self._waits() if wait.due is not None)

    def has_true_condition(self) -> bool:
        """Return whether a run could go on."""
        try:
            return any(wait.condition is not None and wait.condition() for wait in self._waits())
        except Exception:  # which ends its wait too
            return True


def idleness_of(run: WorkflowRun) -> Idleness:
    """Return whether a run only waits."""
    if run.metadata.is_queued and run.stop_reason is None:  # the end of another run lets it begin
        return Idleness(may_leave=not run.is_withdrawn)
    return Idleness() if run.execution is None or run.stop_reason is not None else run.execution.waits.rest
