"""The timers of asyncio that workflow code sets between its steps, as with `asyncio.sleep` or `asyncio.timeout`.

A timer that fires is an outcome like that of a step. It gets a record, and in a replay it fires at the same place in
the history, whatever the clock says. Timers have no names in the user's code, so the name of the record is made from
the task and a count: ``timer timeout 2 of task 1f``.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from contextvars import Context
from typing import Any, Protocol

from ..history.records import INTERNAL, TIMER, StepRecord, StepStatus
from .loop_interceptor import LoopInterceptor
from .ready_queue import ReadyQueue

TIMER_PREFIX = f"{INTERNAL}{TIMER}"
"""The beginning of the name of each timer's record."""

TIMERS_RECORDED = 256
"""How many timers may fire without a step in between before further ones get no record. So polling fills no store."""


class TimerOwner(Protocol):
    """The scheduler, as its timers see it."""

    interceptor: LoopInterceptor
    ready_queue: ReadyQueue

    def timer_is_due(self, timer: WorkflowTimer) -> None:
        """Take a timer whose time has come, and fire it when its turn comes."""
        ...

    def timer_is_cancelled(self, timer: WorkflowTimer) -> None:
        """Forget a timer that the workflow has cancelled."""
        ...


class WorkflowTimer:
    """Stands in for the `asyncio.TimerHandle` of a timer that a workflow has set. It fires only when told to.

    Attributes:
        is_sleep: Whether it ends an `asyncio.sleep`. Any other timer counts as a timeout.
        delay: The seconds for which it was set.
        name: The name of its record; empty if it gets none.
    """

    __slots__ = ("_alarm", "_handle", "_owner", "_when", "delay", "is_sleep", "name")

    def __init__(
        self,
        owner: TimerOwner,
        loop: asyncio.AbstractEventLoop,
        when: float,
        callback: Callable[..., object],
        args: tuple[Any, ...],
        context: Context,
    ) -> None:
        """Set the timer for the loop time `when`."""
        # Only the private names of their callbacks tell the timers of asyncio and anyio apart.
        callback_name = getattr(callback, "__name__", "")
        scope = getattr(callback, "__self__", None)
        if callback_name == "_timeout" and hasattr(scope, "deadline"):
            callback = _expire_anyio_scope
            args = (scope, loop)
        self.is_sleep = callback_name == "_set_result_unless_cancelled"
        self.delay = max(when - loop.time(), 0.0)
        self.name = ""
        self._owner = owner
        self._when = when
        self._handle = asyncio.Handle(callback, args, loop, context)
        self._alarm = owner.interceptor.real_call_at(when, owner.timer_is_due, self, context=Context())

    def fire(self) -> None:
        """Schedule the timer's callback, whether or not its time has come."""
        self._alarm.cancel()
        self._owner.ready_queue.add(self._handle)

    def has_delay_of(self, record: StepRecord) -> bool:
        """Return whether a recorded timer was set for about as long. A delay from a deadline is never exact."""
        return math.isclose(record.delay, self.delay, rel_tol=0.1, abs_tol=0.05)

    # ---- as in `asyncio.TimerHandle` ----

    def cancel(self) -> None:
        """Keep the callback from being called."""
        self._alarm.cancel()
        self._handle.cancel()
        self._owner.timer_is_cancelled(self)

    def cancelled(self) -> bool:
        """Return whether the timer was cancelled."""
        return self._handle.cancelled()

    def when(self) -> float:
        """Return the loop time for which the timer was set."""
        return self._when


def _expire_anyio_scope(scope: Any, loop: asyncio.AbstractEventLoop) -> None:
    """End a cancel scope of anyio now.

    anyio's own callback compares the deadline with the clock, and would set a new timer if a replay fires it early.
    """
    scope.deadline = min(scope.deadline, loop.time())


class PendingTimers:
    """The timers of one execution that have neither fired nor been cancelled. Each dict is an ordered set.

    Attributes:
        all: All of them.
        due: Those whose time has come, and that wait for their turn.
        new: Those of which no earlier execution has known.
        fired_in_a_row: How many timers have fired since the last outcome of a step.
    """

    def __init__(self) -> None:
        self.all: dict[WorkflowTimer, None] = {}
        self.due: dict[WorkflowTimer, None] = {}
        self.new: dict[WorkflowTimer, None] = {}
        self.fired_in_a_row = 0
        self._unrecorded: dict[WorkflowTimer, None] = {}

    def add(
        self, timer: WorkflowTimer, name_next: Callable[[str], str], records: dict[str, StepRecord], position: float
    ) -> StepRecord | None:
        """Name a timer that has just been set. Return its record if that says that it fires later in this replay.

        Args:
            timer: The timer.
            name_next: Returns the name for the next ``sleep`` or ``timeout`` of the running task.
            records: The run's history.
            position: The order of the last outcome that the replay has delivered.
        """
        self.all[timer] = None
        if self.fired_in_a_row >= TIMERS_RECORDED:
            self.new[timer] = None
            return None

        timer.name = f"{TIMER_PREFIX} {name_next('sleep' if timer.is_sleep else 'timeout')}"
        record = records.get(timer.name)
        if record is None:
            self.new[timer] = None
            self._unrecorded[timer] = None
            return None
        # If a deployment has added or removed a timeout, this name may have belonged to another one. Firing the wrong
        # timeout would cancel a step, so its delay must match. Ending the wrong sleep early does no such harm.
        is_same_timer = timer.is_sleep or timer.has_delay_of(record)
        if is_same_timer and record.is_open:
            return None  # it was set before, and has not fired yet
        if is_same_timer and record.order > position:
            return record
        self.new[timer] = None
        return None

    def remove(self, timer: WorkflowTimer) -> None:
        """Forget a timer that has fired or was cancelled."""
        for timers in (self.all, self.due, self.new, self._unrecorded):
            timers.pop(timer, None)

    def clear(self) -> None:
        """Forget all timers."""
        for timers in (self.all, self.due, self.new, self._unrecorded):
            timers.clear()

    def take_unrecorded(self) -> list[StepRecord]:
        """Return an open record for each timer that has none yet. The caller must save them."""
        records = [StepRecord(timer.name, TIMER, delay=timer.delay) for timer in self._unrecorded]
        self._unrecorded.clear()
        return records

    def replacement_for(self, record: StepRecord) -> WorkflowTimer | None:
        """Return the new timeout that the code has probably set in place of a recorded one, if any.

        It belongs to the same task, and has the same delay or else the same name. Of several, the innermost wins.
        """
        task = _task_in(record.name)
        candidates = [timer for timer in self.new if not timer.is_sleep and _task_in(timer.name) == task]
        same_delay = [timer for timer in candidates if timer.has_delay_of(record)]
        same_name = [timer for timer in candidates if timer.name == record.name]
        found = same_delay or same_name
        return found[-1] if found else None


def fired_record(timer: WorkflowTimer, order: float) -> StepRecord:
    """Return the record which says that a timer has fired at a place in the history."""
    return StepRecord(timer.name, TIMER, StepStatus.DONE, order=order, delay=timer.delay)


def is_timeout(record: StepRecord) -> bool:
    """Return whether a record is that of a timer other than a sleep."""
    return record.name.startswith(f"{TIMER_PREFIX} timeout")


def is_set_by(record: StepRecord, task_path: int) -> bool:
    """Return whether the timer of a record was set by the task with this `WorkflowTask.path`."""
    return record.name.endswith(f" of task {task_path:x}")


def _task_in(timer_name: str) -> str:
    """Return the last word of a timer's name, which identifies its task."""
    return timer_name.rpartition(" ")[2]
