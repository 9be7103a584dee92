"""`ReplayScheduler`: gives a pass its outcomes in order, and lets its open steps begin when none is left.

It acts only when the run's tasks have come to a halt; see `ready_queue`. So each pass makes the same decisions from the
same records, whatever the handler does with tasks, locks and queues of asyncio. A timer of asyncio is an outcome too.

After a release the next outcome may be one that no task has reached, and the replay *stalls*. Then:

1. Steps without a record may be new, and stand in its way. If the run has recorded further steps after that outcome,
   the new steps run, and their outcomes are inserted before it. Those of the outcome's own task go first, because in
   another task such a step may only follow one that was dropped.
2. A new `asyncio.sleep`, and a task that waits for something outside the run, get some seconds.
3. Otherwise the code has dropped that step, and its outcome is passed over.

A timeout that has fired stalls the replay too if it now has another delay, or another number in its task. That needs no
release, only a deadline that was fixed before some steps. If the handler is back at the step that it has cut off,
it fires at its place all the same.
"""

from __future__ import annotations

import asyncio
import bisect
import math
from collections.abc import Callable
from contextvars import Context
from typing import Protocol

from ..history.records import CANCEL, INTERNAL, PARENT, TIMER, StepRecord, StepStatus
from .active_step import ActiveStep
from .outcome_order import OutcomeOrder, is_inserted
from .ready_queue import SLICE, ReadyQueue, WorkflowTimer
from .tasks import WorkflowTasks

REPLAY_TIMEOUT = 5.0
"""Seconds that a pass waits for its handler to do what it did before. A release may have removed that."""

STALL_MAX = 30.0
"""Seconds for which new steps, and sleeps without a record, may keep the recorded outcomes waiting."""

TIMERS_RECORDED = 256
"""The timers that may fire in a row before further ones get no record, so that a loop which polls fills no store."""


class Owner(Protocol):
    """The pass, as its gate sees it."""

    @property
    def may_continue(self) -> bool:
        """Whether the handler may get further outcomes in this activation."""
        ...

    def has_reached(self, name: str) -> bool:
        """Return whether the handler has come to a step."""
        ...

    def save_timer(self, record: StepRecord) -> None:
        """Save a record that is numbered already."""
        ...

    def renumber(self, step: ActiveStep) -> None:
        """Save the record of an open step again, after all others."""
        ...

    def interrupt(self) -> None:
        """Have the steps that run or wait end with `RunCancelled`."""
        ...


class ReplayScheduler:
    """The gate of one pass.

    Attributes:
        holds: While it is above 0, no step gets its outcome or begins, but timers fire.
        locks_awaited: While it is above 0, nothing happens at all.
        timers: The timers that the run has set, and that have not fired.
    """

    def __init__(self, loop: asyncio.AbstractEventLoop, owner: Owner, run: str, records: dict[str, StepRecord]) -> None:
        """Expect the outcomes among the `records` of the run of this id."""
        saved = [one for one in records.values() if not one.is_open and one.kind != PARENT]
        self.order = OutcomeOrder((record.order, record.name) for record in saved)
        self.ready_queue = ReadyQueue(loop, self)
        self.tasks = WorkflowTasks(self.ready_queue.interceptor, run)
        self.holds = self.locks_awaited = 0
        self.timers: dict[WorkflowTimer, None] = {}
        self._loop, self._owner, self._records = loop, owner, records
        self._takers: dict[str, Callable[[], object]] = {}
        """The callbacks that give the offered outcomes to the handler, by name."""
        self._coming: set[str] = set()
        """The steps whose outcomes this pass has saved, and whose tasks are on their way here."""
        self._held: list[ActiveStep] = []
        self._new: list[ActiveStep] = []
        """The steps that wait to begin, and of which no earlier pass has known."""
        self._inserted: dict[ActiveStep, None] = {}
        self._rung: dict[WorkflowTimer, None] = {}
        self._new_timers: dict[WorkflowTimer, None] = {}
        """The timers of which no earlier pass has known."""
        self._unrecorded_timers: dict[WorkflowTimer, None] = {}
        self._timers_fired = 0
        """The timers that have fired since the last outcome of a step."""
        self._replayed_at = max((record.order for record in saved), default=0.0)
        self._ahead = sorted((one.order, one.name) for one in records.values() if not one.name.startswith(INTERNAL))
        """The steps of earlier passes that this one may not have reached."""
        self._last_step, self._last_cancellation = self._ahead[-1][0] if self._ahead else 0.0, 0.0
        self._abandoned = sorted((one.order, one.name) for one in saved if one.status == StepStatus.ABANDONED)
        self._patience: asyncio.TimerHandle | None = None
        self._stalled_at = self._first_stalled_at = math.inf
        self._is_tired_of_waits = False
        for record in saved:
            if record.kind == CANCEL:
                self._offer_cancellation(record)

    # ---- for the pass ----------------------------------------------------------------------------

    @property
    def is_idle(self) -> bool:
        """Whether the gate keeps nothing back."""
        has_callbacks = bool(self.ready_queue.ready or self._rung or self.holds or self.locks_awaited)
        return not (has_callbacks or self._held or self._new or self._coming or self.order.has_offers)

    @property
    def has_new_steps(self) -> bool:
        """Whether steps are under way that a release has put before recorded ones."""
        return bool(self._inserted)

    @property
    def _is_alone(self) -> bool:
        """Whether the running task is all that could act, so that it needs no gate."""
        ready_queue = self.ready_queue
        ready_queue.spent += 1
        return len(self.tasks.alive) == 1 and not (ready_queue.ready or self.holds or self._rung)

    def may_begin(self, step: ActiveStep, *, is_new: bool) -> bool:
        """Return whether an open step may begin at once. Otherwise `ActiveStep.give` says when."""
        if self.order.is_empty and self._is_alone:
            return True
        (self._new if is_new else self._held).append(step)
        self.ready_queue.check_soon()
        return False

    def may_end(self, step: ActiveStep) -> bool:
        """Return whether a step may have its saved outcome at once. Otherwise `ActiveStep.give` says when."""
        record = step.record
        self._coming.discard(record.name)
        if self._is_alone and self.ready_queue.spent < SLICE and self.order.give_at_once(record.order):
            self._note_given(record.name, record.order)
            return True
        self._offer(record, step.give)
        return False

    def number_for(self, step: ActiveStep) -> float | None:
        """Return the order of a step's next record, unless that is to follow all others."""
        return self.order.insert_step() if step in self._inserted else None

    def is_inserting(self, step: ActiveStep) -> bool:
        """Return whether a step belongs to the part that the run has behind it, which no cancellation changes."""
        return step in self._inserted

    def saved(self, record: StepRecord, step: ActiveStep | None) -> None:
        """Note a saved outcome: that of `step`, a cancellation, or a timer."""
        if record.kind == TIMER:
            self.holds -= 1
            self.ready_queue.check_soon()
            return
        self.order.expect(record.order, record.name)
        if step is not None:
            self._coming.add(record.name)
            self._inserted.pop(step, None)
        elif record.kind == CANCEL:
            self._offer_cancellation(record)

    def close(self) -> None:
        """Keep nothing back any more, because the pass is over."""
        self.ready_queue.close()
        if self._patience is not None:
            self._patience.cancel()
        for timer in self.timers:
            if timer in self._rung or timer.when() <= self._loop.time():
                timer.give()
        self._takers, self._held, self._new = {}, [], []
        self.timers, self._rung, self._new_timers, self._unrecorded_timers = {}, {}, {}, {}

    # ---- the order -------------------------------------------------------------------------------

    def _offer(self, record: StepRecord, give: Callable[[], object]) -> None:
        self._takers[record.name] = give
        self.order.offer(record.order, record.name)
        self.ready_queue.check_soon()

    def _offer_cancellation(self, record: StepRecord) -> None:
        self._last_cancellation = max(self._last_cancellation, record.order)
        self._offer(record, self._cancel)

    def _cancel(self) -> None:
        self.tasks.cancel()
        self._inserted.clear()
        self._owner.interrupt()

    def _note_given(self, name: str, number: float) -> None:
        if self._stalled_at != math.inf and not is_inserted(number):
            self._stalled_at = math.inf
        if self._timers_fired and not name.startswith(INTERNAL + TIMER):
            self._timers_fired = 0

    def advance(self) -> bool:
        """Give the next outcome, or else let the open steps begin. Return whether anything has changed."""
        order = self.order
        if self.locks_awaited or not (self.tasks.alive and self._owner.may_continue):
            return False
        if (name := order.due) is not None and (not self.holds or name.startswith(INTERNAL + TIMER)):
            self._note_given(name, order.give())
            self._takers.pop(name)()
            return True
        if (timer := next(filter(self._may_fire, self._rung), None)) is not None:
            self._fire(timer)
            return True
        if self.holds or ((head := order.head) is not None and head[1] in self._coming):
            return False
        return self._begin_all() if head is None else self._stall(*head)

    def _begin_all(self) -> bool:
        steps, self._held, self._new = [*self._held, *self._new], [], []
        self._inserted.clear()
        for step in sorted(steps, key=lambda step: step.number):
            step.give()
        return bool(steps)

    def _may_insert_before(self, number: float) -> bool:
        """Return whether steps without a record may go before an outcome that no task has reached.

        If its step was dropped, they are simply the next ones. So they get ahead of a cancellation only if the run had
        gone further than it has come now.
        """
        while self._ahead and self._owner.has_reached(self._ahead[-1][1]):
            self._ahead.pop()
        has_gone_further = bool(self._ahead) and self._ahead[-1][0] > number
        return has_gone_further or self._last_cancellation < number < self._last_step

    def _insert_before(self, name: str) -> bool:
        """Begin the steps without a record that may stand in the way of an outcome. Return whether there were any."""
        steps, record = self._new, self._records.get(name)
        if record is not None and self._loop.time() < self._first_stalled_at + STALL_MAX:  # this takes one at a time
            if any(step.wait is None and _is_task_of(record, step) for step in self._inserted):
                return False
            own = [step for step in steps if _is_task_of(record, step)]
            if not own and self._has_gone_past(record):
                return False
            steps = (
                own if own or record.status == StepStatus.ABANDONED else steps
            )  # its task may have ended a step sooner
        self._inserted |= dict.fromkeys(steps)
        self._new = [step for step in self._new if step not in self._inserted]
        for step in steps:
            step.give()
        return bool(steps)

    def _has_gone_past(self, record: StepRecord) -> bool:
        """Return whether a step's task waits for a later outcome, so that no other task can be keeping it from this."""
        offered = (self._records.get(name) for name in self._takers if name[0] != INTERNAL)
        return record.name[0] != INTERNAL and any(one and one.task == record.task for one in offered)

    def _stall(self, number: float, name: str) -> bool:
        now = self._loop.time()
        self._stalled_at, self._first_stalled_at = min(self._stalled_at, now), min(self._first_stalled_at, now)
        may_insert = self._new and now < self._stalled_at + STALL_MAX and self._may_insert_before(number)
        if may_insert and self._insert_before(name):
            return True
        if not (self._held or self._new or self._rung or self.order.has_offers):  # nothing is kept waiting
            self._stalled_at = self._stalled_at if self._inserted else math.inf
            return False
        if now < (end := self._stalled_at + self._seconds_to_wait()):
            if self._patience is not None:
                self._patience.cancel()
            self._patience = self._loop.call_later(end - now + 0.001, self.ready_queue.check_soon, context=Context())
            return False
        if any(step.wait is None for step in self._inserted):
            return False
        if not self._inserted and (timer := self._changed_timeout(name)) is not None:
            self.order.pass_over()
            self._stalled_at = math.inf
            self._give(timer)
            return True
        self._is_tired_of_waits |= now > self._stalled_at + REPLAY_TIMEOUT and not self._inserted
        waiting, self._inserted = self._inserted, {}
        for step in waiting:  # or each later pass would wait for it as well
            self._owner.renumber(step)
        self.order.pass_over()
        return True

    def _seconds_to_wait(self) -> float:
        if self._inserted:
            return STALL_MAX
        if self._is_tired_of_waits:
            return 0.0
        if any(timer.is_sleep for timer in self._new_timers):
            return STALL_MAX
        return REPLAY_TIMEOUT if self.tasks.has_outside_wait else 0.0

    # ---- timers of asyncio -----------------------------------------------------------------------

    def add_timer(self, timer: WorkflowTimer) -> None:
        """Name a timer. If it has fired in an earlier pass, it does so at the same place, whatever the time."""
        self.timers[timer], record = None, None
        if self._timers_fired < TIMERS_RECORDED:
            timer.name = f"{INTERNAL}{TIMER} {self.tasks.name_next('sleep' if timer.is_sleep else 'timeout')}"
            record = self._records.get(timer.name)
        # A release may have added or removed a timer, and then the record is that of another.
        if record is None or not (timer.is_sleep or _has_delay_of(record, timer)):
            self._new_timers[timer] = None
            if timer.name and record is None:
                self._unrecorded_timers[timer] = None
        elif not record.is_open and record.order > self.order.position:
            self._offer(record, lambda: self._give(timer))
        elif not record.is_open:
            self._new_timers[timer] = None

    def _changed_timeout(self, name: str) -> WorkflowTimer | None:
        """Return the timeout, if any, that today's code has set in place of the one whose record has this name."""
        record, task = self._records.get(name), name.rpartition(" ")[2]
        if record is None or not name.startswith(f"{INTERNAL}{TIMER} timeout"):
            return None
        at = bisect.bisect(self._abandoned, (record.order, name))
        if at == len(self._abandoned) or self._abandoned[at][1] not in self._takers:  # its block may be gone
            return None
        its = [one for one in self._new_timers if not one.is_sleep and one.name.rpartition(" ")[2] == task]
        found = [one for one in its if _has_delay_of(record, one)] or [one for one in its if one.name == name]
        return found[-1] if found else None

    def take_unrecorded_timers(self) -> list[StepRecord]:
        """Return records which say that timers were set, for those that have none yet."""
        timers, self._unrecorded_timers = self._unrecorded_timers, {}
        return [StepRecord(timer.name, TIMER, ran=timer.delay) for timer in timers]

    def ring(self, timer: WorkflowTimer) -> None:
        """Fire a timer when the run has no outcome to get first."""
        if timer.name not in self._takers:
            self._rung[timer] = None
            self.ready_queue.check_soon()

    def remove_timer(self, timer: WorkflowTimer) -> None:
        """Forget a timer."""
        for timers in (self.timers, self._rung, self._new_timers, self._unrecorded_timers):
            timers.pop(timer, None)

    def _may_fire(self, timer: WorkflowTimer) -> bool:
        """Return whether a timer that is due may fire. In an earlier pass the recorded outcomes came before it."""
        if self.order.position >= self._replayed_at or (timer in self._new_timers and (timer.is_sleep or self.holds)):
            return True
        return self._loop.time() > self._stalled_at + STALL_MAX and any(step.wait is None for step in self._inserted)

    def _give(self, timer: WorkflowTimer) -> None:
        self._timers_fired += 1
        self.remove_timer(timer)
        timer.give()

    def _fire(self, timer: WorkflowTimer) -> None:
        """Fire a timer before its record is saved: it may be the timeout of a step that keeps the actor from saving."""
        self._give(timer)
        if timer.name:
            self.holds += 1  # nothing may build on it meanwhile
            number = self.order.give_timer()
            self._owner.save_timer(StepRecord(timer.name, TIMER, StepStatus.DONE, order=number, ran=timer.delay))


def _is_task_of(record: StepRecord, step: ActiveStep) -> bool:
    path = step.branch.path
    return record.name.endswith(f" of task {path:x}") if record.kind == TIMER else record.task == path


def _has_delay_of(record: StepRecord, timer: WorkflowTimer) -> bool:
    return math.isclose(record.ran, timer.delay, rel_tol=0.1, abs_tol=0.05)
