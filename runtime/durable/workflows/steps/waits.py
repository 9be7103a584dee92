"""`Waits`: the steps of one pass that wait for a time or a condition, and whether the pass does nothing else."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Generator
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.clock import monotonic

from ....activation.conditions import Condition, conditions_of, tried
from ..replay.active_step import ActiveStep, StepWait

if TYPE_CHECKING:
    from ..replay.execution import Execution

QUIET = 1.0
"""Seconds for which a run must have only waited to count as waiting. Until then it may be between two steps."""


class Idleness(NamedTuple):
    """How far a pass is at rest.

    Attributes:
        is_waiting: Whether no code of it runs, so that a crash is not its fault.
        may_leave: Whether it also needs nothing in memory to go on at the right time.
    """

    is_waiting: bool = False
    may_leave: bool = False


class Waits:
    """The waiting steps of one pass.

    Attributes:
        stirred: The monotonic time at which the pass last did something.
        unwatched: The conditions that the run waited for when the pass began, and that it has not come back to.
    """

    def __init__(self, execution: Execution) -> None:
        """Start with no step."""
        self.stirred = monotonic()
        self.unwatched = {
            name for name, record in execution.run.records.items() if record.kind == "until" and record.is_open
        }
        self._execution = execution
        self._frozen: tuple[Idleness, list[StepWait]] | None = None
        self._has_warned = False

    @property
    def all(self) -> list[StepWait]:
        """The waits of the steps, now or when the pass was put away."""
        if self._frozen is not None:
            return self._frozen[1]
        return [step.wait for step in self._execution.steps.values() if step.wait is not None]

    @property
    def rest(self) -> Idleness:
        """How far the pass is at rest, or was when it was put away."""
        if self._frozen is not None:
            return self._frozen[0]
        execution, scheduler = self._execution, self._execution.scheduler
        if (
            monotonic() - self.stirred < QUIET
            or not scheduler.is_idle
            or not 0 < len(waits := self.all) == len(execution.steps)
        ):
            return Idleness()
        if scheduler.timers:
            self._warn_of_timeout()
        is_waiting = scheduler.tasks.are_at_rest and not any(timer.is_sleep for timer in scheduler.timers)
        needs_memory = scheduler.timers or execution.locks.held or not all(wait.outlasts_activation for wait in waits)
        return Idleness(is_waiting, is_waiting and not needs_memory)

    def _warn_of_timeout(self) -> None:
        execution = self._execution
        if not self._has_warned and not all(timer.is_sleep for timer in execution.scheduler.timers):
            self._has_warned = True
            what = "a run waits under a timeout of asyncio, which keeps it in memory and starts again at each move"
            execution.cell.host.log.warning(what, actor=execution.cell.name, advice="use context.until(…, timeout=…)")

    def freeze(self, *, has_ended: bool) -> None:
        """Keep the answers as they are, because the pass is being put away."""
        self._frozen = (Idleness(), []) if has_ended else (self.rest, self.all)

    @property
    def is_catching_up(self) -> bool:
        """Whether the pass is on its way back to a condition, which would miss a state that was saved now."""
        execution, scheduler = self._execution, self._execution.scheduler
        if execution.is_evicted or not self.unwatched:
            return False
        return (
            not (execution.steps and scheduler.is_idle) or scheduler.has_new_steps or scheduler.tasks.has_outside_wait
        )

    # ---- for steps -------------------------------------------------------------------------------

    async def perform(self, condition: Condition | None, step: ActiveStep) -> None:
        """Take a `Context.until`, or without a condition a `Context.sleep`, to its saved outcome."""
        execution, record, is_first = self._execution, step.record, True

        def packed() -> object:
            nonlocal is_first
            assert condition is not None
            # The first try sees a state from before the wait, or one that the last activation saved during it.
            is_late, is_first = (
                not is_first and record.due is not None and execution.cell.host.dates.now() > record.due,
                False,
            )
            return not is_late and (value := tried(condition)) and execution.packed(record, value)

        try:
            outcome = await self.until_due(step, None if condition is None else packed) or execution.packed(
                record, None
            )
        except Exception as error:
            await execution.finish(step, execution.failed(record, error))
        else:
            await execution.finish(step, record.done(outcome))

    async def until_due(self, step: ActiveStep, condition: Condition | None) -> Any:
        """Wait for a condition's first true value, or until the step's record is due. Save that record if it is new."""
        execution, cell, record = self._execution, self._execution.cell, step.record
        conditions, due = None if condition is None else conditions_of(cell), record.due
        waiter = cell.host.loop.create_future() if conditions is None or not condition else conditions.add(condition)

        def ring() -> None:
            if due is not None and cell.host.dates.now() < due:  # also after the date was taken back
                execution.runner.node.alarms.call_at(due, ring)
            elif conditions is not None:
                conditions.expire(waiter)
            elif not waiter.done():
                waiter.set_result(None)

        try:
            if record.name in self.unwatched:
                self.unwatched.remove(record.name)
                if not self.unwatched:
                    cell.wake()  # it holds its messages back
            if due is not None:
                ring()
            if waiter.done():
                return waiter.result()
            if record.name not in execution.run.records:
                execution.save(step, record)
            with self.waiting(step, StepWait(due, condition), waiter):
                return await waiter
        finally:
            execution.runner.node.alarms.cancel(ring)
            if conditions is not None:
                conditions.remove(waiter)

    @contextlib.contextmanager
    def waiting(self, step: ActiveStep, wait: StepWait, end: asyncio.Future[Any] | None = None) -> Generator[None]:
        """Count a step as waiting during a block, or until the future `end` is done."""

        def woken(_: object) -> None:
            self.stirred = monotonic()

        step.wait, self.stirred = wait, monotonic()
        if end is not None:
            end.add_done_callback(woken)
        if self._execution.scheduler.has_new_steps:
            self._execution.scheduler.ready_queue.check_soon()
        self._execution.runner.wakeups.note_wait()
        try:
            yield
        finally:
            step.wait = None
