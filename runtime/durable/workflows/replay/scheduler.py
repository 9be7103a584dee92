"""`ReplayScheduler`: delivers each recorded outcome of a workflow in order, and then lets new steps start.

It acts only when all tasks of the workflow are waiting, and then does one thing at a time. So each execution makes the
same decisions from the same history, whatever the handler does with tasks, locks and queues of asyncio. The first
execution is no exception: a step's outcome is saved, and is then delivered from the history like any other.

Timers of asyncio and cancellations of the run are outcomes too. If no task reaches the next outcome, the replay has
stalled, and the rules in `stall` decide what happens.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Container
from contextvars import Context
from functools import partial
from typing import Any, Protocol

from ..history.records import CANCEL, PARENT, TIMER, StepRecord
from .active_step import ActiveStep
from .loop_interceptor import LoopInterceptor
from .outcome_order import OutcomeOrder, Place, is_inserted
from .ready_queue import SLICE, ReadyQueue
from .stall import StallRules, StallState
from .stalled_replay import HistoryOutline, PendingSteps, StalledReplay
from .tasks import WorkflowTasks
from .timers import TIMER_PREFIX, PendingTimers, WorkflowTimer, fired_record


class SchedulerOwner(Protocol):
    """The execution, as its scheduler sees it."""

    @property
    def may_continue(self) -> bool:
        """Whether the handler may get further outcomes in this activation."""
        ...

    def save_timer(self, record: StepRecord) -> None:
        """Save the record of a timer that has fired. It has its place in the history already."""
        ...

    def move_to_end(self, step: ActiveStep) -> None:
        """Save the record of an open step again, at the end of the history."""
        ...

    def interrupt_steps(self) -> None:
        """Have the steps that run or wait end with `RunCancelled`."""
        ...


class ReplayScheduler:
    """Decides when the tasks of one execution may continue.

    Attributes:
        order: The outcomes that are still to be delivered.
        tasks: The workflow's tasks.
        timers: The timers that the workflow has set, and that have not fired.
        holds: While this is above 0, no step starts or gets its outcome, but timers fire.
        locks_awaited: While this is above 0, nothing happens at all. The run is taking a cluster lock back.
        is_closed: Whether the execution is over, so that the event loop has taken over its tasks.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        owner: SchedulerOwner,
        run_id: str,
        records: dict[str, StepRecord],
        reached: Container[str],
    ) -> None:
        """Prepare to replay a run's `records`. `reached` will hold the names of the steps that the handler reaches."""
        # The record of the parent is only a note. No task ever waits for it.
        outcomes = [record for record in records.values() if not record.is_open and record.kind != PARENT]
        self.order = OutcomeOrder((record.order, record.name) for record in outcomes)
        self.interceptor = LoopInterceptor.of(loop)
        self.ready_queue = ReadyQueue(loop, self.interceptor, self._advance)
        self.tasks = WorkflowTasks(self.interceptor, run_id)
        self.timers = PendingTimers()
        self.holds = 0
        self.locks_awaited = 0
        self.is_closed = False
        self._loop = loop
        self._owner = owner
        self._history = HistoryOutline(records, outcomes, reached)
        self._steps = PendingSteps()
        self._stall_rules = StallRules()
        self._stall_alarm: asyncio.TimerHandle | None = None
        self._deliveries: dict[str, Callable[[], object]] = {}
        """For each outcome that a task waits for, by name: the function that delivers it."""
        self._arriving: set[str] = set()
        """The steps whose outcomes have just been saved, and whose tasks have yet to ask for them."""
        for record in outcomes:
            if record.kind == CANCEL:
                self._offer_cancellation(record)

    @property
    def is_idle(self) -> bool:
        """Whether no callback, timer, step or outcome is waiting for the scheduler."""
        if self.ready_queue.ready or self.timers.due or self.holds or self.locks_awaited:
            return False
        return not (self._steps.known or self._steps.new or self._arriving or self.order.has_offers)

    @property
    def has_inserted_steps(self) -> bool:
        """Whether steps are under way that a deployment has added in front of recorded ones."""
        return bool(self._steps.inserted)

    def is_inserted(self, step: ActiveStep) -> bool:
        """Return whether a step is under way in the run's past, ahead of outcomes that are recorded already."""
        return step in self._steps.inserted

    def check_soon(self) -> None:
        """Have the scheduler check soon whether the workflow can continue, because something has changed."""
        self.ready_queue.check_soon()

    def close(self) -> None:
        """Hold nothing back any more, because the execution is over and its tasks must be able to end."""
        self.is_closed = True
        self.ready_queue.close()
        if self._stall_alarm is not None:
            self._stall_alarm.cancel()
        for timer in self.timers.all:
            if timer in self.timers.due or timer.when() <= self._loop.time():
                timer.fire()
        self.timers.clear()
        self._deliveries.clear()
        self._steps.known.clear()
        self._steps.new.clear()

    # ---- what steps ask and report ----

    def may_start(self, step: ActiveStep, *, is_new: bool) -> bool:
        """Return whether a step without an outcome may start at once. If not, it is released later.

        `is_new` says that no earlier execution has recorded the step at this place.
        """
        if self.order.is_empty and self._try_shortcut():
            return True
        waiting = self._steps.new if is_new else self._steps.known
        waiting.append(step)
        self.ready_queue.check_soon()
        return False

    def may_deliver(self, step: ActiveStep) -> bool:
        """Return whether a step may return its saved outcome to the handler at once. If not, it is released later."""
        record = step.record
        self._arriving.discard(record.name)
        # Without the limit of a slice, the replay of a long history would never let the event loop run.
        if self._try_shortcut() and self.ready_queue.spent < SLICE and self.order.deliver_directly(record.order):
            self._record_delivery(record.name, record.order)
            return True
        self._offer(record, step.release)
        return False

    def _try_shortcut(self) -> bool:
        """Return whether the running task is the only thing that could act, so that it need not wait its turn.

        That is the usual case of a workflow without further tasks. Each call counts towards the present slice.
        """
        ready_queue = self.ready_queue
        ready_queue.spent += 1
        return len(self.tasks.alive) == 1 and not (ready_queue.ready or self.holds or self.timers.due)

    def order_for(self, step: ActiveStep) -> float | None:
        """Return the place in the history for a step's next record, or None if it goes to the end as usual."""
        return self.order.number_inserted_step() if step in self._steps.inserted else None

    def outcome_saved(self, record: StepRecord, step: ActiveStep | None) -> None:
        """Take an outcome that has just been saved: that of `step`, or else a cancellation or a timer."""
        if record.kind == TIMER:  # it was delivered when it fired
            self.holds -= 1
            self.ready_queue.check_soon()
            return
        self.order.expect(record.order, record.name)
        if step is not None:
            self._arriving.add(record.name)
            self._steps.inserted.pop(step, None)
        elif record.kind == CANCEL:
            self._offer_cancellation(record)

    # ---- delivering outcomes ----

    def _offer(self, record: StepRecord, deliver: Callable[[], object]) -> None:
        """Have `deliver` called when it is the turn of a saved outcome."""
        self._deliveries[record.name] = deliver
        self.order.offer(record.order, record.name)
        self.ready_queue.check_soon()

    def _offer_cancellation(self, record: StepRecord) -> None:
        """Have a cancellation delivered at its place in the history. No task needs to reach anything for that."""
        self._history.last_cancellation = max(self._history.last_cancellation, record.order)
        self._offer(record, self._deliver_cancellation)

    def _deliver_cancellation(self) -> None:
        self.tasks.cancel()
        # The replay has come to the cancellation, so inserted steps are no longer in front of it, and end too.
        self._steps.inserted.clear()
        self._owner.interrupt_steps()

    def _record_delivery(self, name: str, number: float) -> None:
        """Reset the limits that count from the last progress, now that an outcome is delivered."""
        # An inserted step is no progress through the history, or a loop of new steps could stall it for ever.
        if not is_inserted(number):
            self._stall_rules.end_stall()
        if self.timers.fired_in_a_row and not name.startswith(TIMER_PREFIX):
            self.timers.fired_in_a_row = 0

    def _advance(self) -> bool:
        """Do the one next thing for a workflow whose tasks are all waiting. Return whether there was any."""
        if self.locks_awaited or not self.tasks.alive or not self._owner.may_continue:
            return False

        # 1. Deliver the next outcome of the history, if a task waits for it.
        name = self.order.deliverable
        if name is not None and (not self.holds or name.startswith(TIMER_PREFIX)):
            self._record_delivery(name, self.order.deliver())
            deliver = self._deliveries.pop(name)
            deliver()
            return True

        # 2. Fire a timer whose time has come.
        for timer in self.timers.due:
            if self._may_fire(timer):
                self._fire_and_record(timer)
                return True
        if self.holds:
            return False

        # 3. At the end of the history, let the waiting steps start.
        expected = self.order.next_expected
        if expected is None:
            return self._start_waiting_steps()

        # 4. No task waits for the next outcome. That is a stall, unless its task is just about to ask for it.
        if expected.name in self._arriving:
            return False
        return self._handle_stall(expected)

    def _start_waiting_steps(self) -> bool:
        """Start all steps that wait for the end of the replay, in the order of the code. Return if there were any."""
        pending = self._steps
        steps = sorted([*pending.known, *pending.new], key=lambda step: step.number)
        pending.known.clear()
        pending.new.clear()
        pending.inserted.clear()  # no recorded outcome is left that they could be in front of
        for step in steps:
            step.release()
        return bool(steps)

    # ---- a stalled replay ----

    def _handle_stall(self, missing: Place) -> bool:
        """Carry out what the stall rules decide about an outcome that no task has reached. Return if tasks can run."""
        now = self._loop.time()
        stalled = StalledReplay(missing, self._history, self._steps, self.timers, self.tasks, self._deliveries)
        decision = self._stall_rules.decide(stalled, now)
        match decision.state:
            case StallState.INSERTING_OWN_STEPS:
                self._insert(stalled.new_steps_of_own_task())
            case StallState.INSERTING_ALL_STEPS:
                self._insert(self._steps.new)
            case StallState.FIRING_CHANGED_TIMEOUT:
                timer = stalled.changed_timeout()
                assert timer is not None, "the rules have just found it"
                self.order.skip()
                self._fire(timer)
            case StallState.SKIPPING:
                self._skip()
            case _:
                if decision.until is not None:
                    self._check_again_in(decision.until - now)
                return False
        return True

    def _insert(self, steps: list[ActiveStep]) -> None:
        """Start new steps during the replay. Their records will go in front of the next recorded outcome."""
        pending = self._steps
        pending.inserted.update(dict.fromkeys(steps))
        pending.new = [step for step in pending.new if step not in pending.inserted]
        for step in steps:
            step.release()

    def _skip(self) -> None:
        """Give up on the next recorded outcome, and on the inserted steps that were thought to lead to it."""
        still_waiting = list(self._steps.inserted)
        self._steps.inserted.clear()
        for step in still_waiting:
            # With its record in front of that outcome, each later replay would wait for this step in vain again.
            self._owner.move_to_end(step)
        self.order.skip()

    def _check_again_in(self, seconds: float) -> None:
        if self._stall_alarm is not None:
            self._stall_alarm.cancel()
        # The extra millisecond ensures that the deadline has passed, even if the loop's timer is a little early.
        self._stall_alarm = self._loop.call_later(seconds + 0.001, self.ready_queue.check_soon, context=Context())

    # ---- timers of asyncio ----

    def set_timer(
        self, when: float, callback: Callable[..., object], args: tuple[Any, ...], context: Context
    ) -> WorkflowTimer:
        """Set a timer for workflow code. If the history says that it has fired, it does so at the same place again."""
        timer = WorkflowTimer(self, self._loop, when, callback, args, context)
        record = self.timers.add(timer, self.tasks.name_next, self._history.records, self.order.position)
        if record is not None:
            self._offer(record, partial(self._fire, timer))
        return timer

    def timer_is_due(self, timer: WorkflowTimer) -> None:
        """Take a timer whose time has come. It fires when the workflow has no outcome to get first."""
        if self.is_closed:
            timer.fire()
        elif timer.name not in self._deliveries:  # a recorded timer ignores the clock
            self.timers.due[timer] = None
            self.ready_queue.check_soon()

    def timer_is_cancelled(self, timer: WorkflowTimer) -> None:
        """Forget a timer that the workflow has cancelled."""
        self.timers.remove(timer)

    def _may_fire(self, timer: WorkflowTimer) -> bool:
        """Return whether a timer that is due, and has not fired in the history, may fire now."""
        if self.order.position >= self._history.last_outcome:
            return True  # the replay is over
        # During a replay it normally waits, since in the earlier execution all recorded outcomes came before it.
        # But a new sleep may stand between a task and its next outcome, and a new timeout may be the one for which an
        # abandoned step holds the replay.
        if timer in self.timers.new and (timer.is_sleep or self.holds):
            return True
        # And if an inserted step hangs, the timeout around it must be able to end it.
        return self._stall_rules.is_overdue(self._loop.time()) and self._steps.runs_inserted_step

    def _fire(self, timer: WorkflowTimer) -> None:
        self.timers.fired_in_a_row += 1
        self.timers.remove(timer)
        timer.fire()

    def _fire_and_record(self, timer: WorkflowTimer) -> None:
        """Fire a timer for the first time, and add that to the history."""
        # Unlike a step's outcome, it is delivered before it is saved. It may be the timeout of a step that holds the
        # actor's turn, and nothing can be saved until that step ends.
        self._fire(timer)
        if timer.name:
            self.holds += 1  # no step may act on the timer until `outcome_saved` has seen its record
            self._owner.save_timer(fired_record(timer, self.order.deliver_timer()))
