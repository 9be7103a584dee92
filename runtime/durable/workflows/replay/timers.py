"""The timers of asyncio that workflow code sets between its steps, as with `asyncio.sleep` or `asyncio.timeout`.

A timer that fires is an outcome like that of a step. It gets a record, and in a replay it fires at the same place in
the history, whatever the clock says. Timers have no names in the user's code, so the name of the record is made from
the task and a count: ``timer timeout 2 of task 1f``.

A deployment or a new Python can shift both. So a timer *claims* the record of its name only if the two also agree in
other respects. When the replay comes to a record that no timer has claimed, it looks for one with the same delay.
"""

import asyncio
import math
from collections.abc import Callable
from contextvars import Context
from typing import TYPE_CHECKING, Any

from ringcast.interpreter.event_loop import anyio_scope_of, ends_a_sleep

from ..history.format import encode_timer_origin, timer_origin
from ..history.records import INTERNAL, TIMER, StepRecord, StepStatus, TimerOrigin
from .outline import HistoryOutline
from .task_identity import TaskIdentity
from .tasks import WorkflowTasks

if TYPE_CHECKING:
    from .scheduler import ReplayScheduler

TIMER_PREFIX = f"{INTERNAL}{TIMER}"
"""The beginning of the name of each timer's record."""

TIMERS_RECORDED = 256
"""How many timers may fire without a step in between before further ones get no record. So polling fills no store."""


class WorkflowTimer:
    """Stands in for the `asyncio.TimerHandle` of a timer that a workflow has set. It fires only when told to.

    Attributes:
        is_sleep: Whether it ends an `asyncio.sleep`. Any other timer counts as a timeout.
        delay: The seconds for which it was set.
        name: The name of its record; empty if it gets none.
        task: The task that has set it.
        origin: Where in the workflow it was set.
    """

    __slots__ = ("_alarm", "_handle", "_owner", "_when", "delay", "is_sleep", "name", "origin", "task")

    def __init__(
        self,
        owner: ReplayScheduler,
        loop: asyncio.AbstractEventLoop,
        when: float,
        callback: Callable[..., object],
        args: tuple[Any, ...],
        context: Context,
        task: TaskIdentity,
    ) -> None:
        """Set the timer for the loop time `when`."""
        self.is_sleep = ends_a_sleep(callback)
        scope = anyio_scope_of(callback)
        if scope is not None:
            callback = _expire_anyio_scope
            args = (scope, loop)
        self.delay = max(when - loop.time(), 0.0)
        self.name = ""
        self.task = task
        self.origin = TimerOrigin(task.sibling_count, task.last_step)
        self._owner = owner
        self._when = when
        self._handle = asyncio.Handle(callback, args, loop, context)
        self._alarm = owner.interceptor.real_call_at(when, owner.timer_is_due, self, context=Context())

    def fire(self) -> None:
        """Schedule the timer's callback, whether or not its time has come."""
        self._alarm.cancel()
        self._owner.ready_queue.add(self._handle)

    @property
    def kind(self) -> str:
        """``sleep`` or ``timeout``, as in the name of its record."""
        return "sleep" if self.is_sleep else "timeout"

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

    def __init__(self, records: dict[str, StepRecord], outline: HistoryOutline, tasks: WorkflowTasks) -> None:
        """`records` is the run's history, and `outline` describes it as it was when the execution began."""
        self.all: dict[WorkflowTimer, None] = {}
        self.due: dict[WorkflowTimer, None] = {}
        self.new: dict[WorkflowTimer, None] = {}
        self.fired_in_a_row = 0
        self._records = records
        self._outline = outline
        self._tasks = tasks
        self._unrecorded: dict[WorkflowTimer, None] = {}
        self._known: dict[WorkflowTimer, None] = {}
        """Those that have an open record: they were set in an earlier execution too, and did not fire there."""
        self._names: set[str] = set()

    def add(self, timer: WorkflowTimer, position: float) -> StepRecord | None:
        """Name a timer that has just been set. Return the record that it claims, if it fires later in this replay.

        `position` is the order of the last outcome that the replay has delivered.
        """
        self.all[timer] = None
        # The workflow is polling. The timer stays without a name, and so gets no record.
        if self.fired_in_a_row >= TIMERS_RECORDED:
            self.new[timer] = None
            return None

        record = self._assign_name(timer, position)
        if record is not None and not record.is_open:
            return record
        # The record is open: an earlier execution had set this timer too, and it did not fire there.
        if record is not None and (timer.is_sleep or timer.has_delay_of(record)):
            self._known[timer] = None
            return None
        self.new[timer] = None
        # If it may yet turn out to be a recorded timer, a record of its own would deny that in the next replay.
        if record is None and not self.may_be_recorded(timer, position):
            self._unrecorded[timer] = None
        return None

    def _assign_name(self, timer: WorkflowTimer, position: float) -> StepRecord | None:
        """Give a timer its name, and return the record of that name, which is open or else its own."""
        name = f"{TIMER_PREFIX} {timer.task.name_next(timer.kind)}"
        while True:
            record = self._records.get(name)
            is_free = record is None or record.is_open or (record.order > position and self._claims(timer, record))
            if is_free and name not in self._names:
                timer.name = name
                self._names.add(name)
                return record
            # The name belongs to another timer, whose record must not be overwritten.
            name = name.replace(" of task", "+ of task")

    def _claims(self, timer: WorkflowTimer, record: StepRecord) -> bool:
        """Return whether a timer is the one that has fired under its name in an earlier execution."""
        if not self._is_of_same_task(timer, record):
            return False
        if timer.has_delay_of(record):
            return True
        # A sleep may have a random length. Firing the wrong timeout would cancel a step, so that needs more proof.
        origin = timer_origin(record)
        return timer.is_sleep and (origin is None or origin.after_step == timer.origin.after_step)

    def _is_of_same_task(self, timer: WorkflowTimer, record: StepRecord) -> bool:
        """Return whether a timer's task has the path in a record's name, and nothing says that it has shifted."""
        if not is_set_by(record, timer.task.path):
            return False
        # A task that has reached a recorded step has taken its path from that record, so the path is certain.
        if timer.task.is_recognised:
            return True
        # Otherwise its parent must have started as many tasks as it had then. The record may lack that number.
        origin = timer_origin(record)
        return not self._tasks.have_moved if origin is None else origin.siblings == timer.origin.siblings

    def may_be_recorded(self, timer: WorkflowTimer, position: float) -> bool:
        """Return whether a timer of the same kind and delay fires in the history after the order `position`."""
        if not timer.name or position >= self._outline.last_outcome:
            return False
        return any(
            kind == timer.kind and record.order > position and timer.has_delay_of(record)
            for (kind, _), record in self._outline.fired_timers.items()
        )

    def match_for(self, record: StepRecord) -> WorkflowTimer | None:
        """Return the timer that a record stands for which no timer has claimed, if one has its kind and its delay."""
        # If tasks have shifted, a timer may have taken the open record of another one for its own.
        unclaimed = [*self.new, *self._known] if self._tasks.have_moved else list(self.new)
        of_kind = [timer for timer in unclaimed if timer.name and timer.is_sleep != is_timeout(record)]
        of_task = [timer for timer in of_kind if self._is_of_same_task(timer, record)]
        # A "+" is added to a timer's name when that name was taken already.
        same_name = [timer for timer in of_task if timer.name.replace("+", "") == record.name]
        # With a timer of that name in the right task nothing has shifted, so one of another task is not meant.
        candidates = of_task if same_name else [*of_task, *of_kind]
        # Of timers with the same delay, the one that was set first is the first to fire.
        found = next((timer for timer in candidates if timer.has_delay_of(record)), None)
        # A sleep may have a random length, so its name is enough. Firing the wrong timeout would cancel a step.
        if found is None and same_name and not is_timeout(record):
            return same_name[0]
        return found

    def remove(self, timer: WorkflowTimer) -> None:
        """Forget a timer that has fired or was cancelled."""
        if timer in self.all:
            self._names.discard(timer.name)
        for timers in (self.all, self.due, self.new, self._known, self._unrecorded):
            timers.pop(timer, None)

    def clear(self) -> None:
        """Forget all timers."""
        for timers in (self.all, self.due, self.new, self._known, self._unrecorded):
            timers.clear()

    def take_unrecorded(self) -> list[StepRecord]:
        """Return an open record for each timer that has none yet. The caller must save them."""
        records = [StepRecord(timer.name, TIMER, delay=timer.delay) for timer in self._unrecorded]
        self._unrecorded.clear()
        return records

    def replacement_for(self, record: StepRecord) -> WorkflowTimer | None:
        """Return the new timeout that the code has probably set in place of a recorded one, if any.

        A stalled replay fires it in the record's place, as the last resort after `match_for` has found nothing. It asks
        only when the handler is back in the very step that the recorded timeout had cut off. Cancelling that step is
        then right in any case, so a looser match is safe here.

        It belongs to the same task, and has the same delay or else the same name. Of several, the innermost wins, which
        is the one that was set last.
        """
        task = _task_in(record.name)
        candidates = [timer for timer in self.new if not timer.is_sleep and _task_in(timer.name) == task]
        same_delay = [timer for timer in candidates if timer.has_delay_of(record)]
        same_name = [timer for timer in candidates if timer.name.replace("+", "") == record.name]
        found = same_delay or same_name
        return found[-1] if found else None


def fired_record(timer: WorkflowTimer, order: float) -> StepRecord:
    """Return the record which says that a timer has fired at a place in the history."""
    origin = encode_timer_origin(timer.origin)
    return StepRecord(timer.name, TIMER, StepStatus.DONE, outcome=origin, order=order, delay=timer.delay)


def is_timeout(record: StepRecord) -> bool:
    """Return whether a record is that of a timer other than a sleep."""
    return record.name.startswith(f"{TIMER_PREFIX} timeout")


def is_set_by(record: StepRecord, task_path: int) -> bool:
    """Return whether the timer of a record was set by the task with this `TaskIdentity.path`."""
    return record.name.endswith(f" of task {task_path:x}")


def task_path_in(record: StepRecord) -> int:
    """Return the path of the task that has set the timer of a record."""
    return int(_task_in(record.name), 16)


def _task_in(timer_name: str) -> str:
    """Return the last word of a timer's name, which identifies its task."""
    return timer_name.rpartition(" ")[2]
