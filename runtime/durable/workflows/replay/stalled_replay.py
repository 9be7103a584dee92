"""`StalledReplay`: answers the questions of the stall rules from the steps, tasks and timers of an execution."""

from __future__ import annotations

import bisect
from collections.abc import Collection, Container
from dataclasses import dataclass, field

from ..history.records import INTERNAL, TIMER, StepRecord, StepStatus
from .active_step import ActiveStep
from .outcome_order import Place
from .stall import Situation
from .tasks import WorkflowTasks
from .timers import PendingTimers, WorkflowTimer, is_set_by, is_timeout


@dataclass(slots=True)
class PendingSteps:
    """The steps without an outcome that a replay has to deal with.

    Attributes:
        known: Those that an earlier execution had reached too. They start when the replay is over.
        new: Those that have no record. They start then too, unless they are inserted before.
        inserted: Those that were started in the run's past, and have not ended. It is an ordered set.
    """

    known: list[ActiveStep] = field(default_factory=list[ActiveStep])
    new: list[ActiveStep] = field(default_factory=list[ActiveStep])
    inserted: dict[ActiveStep, None] = field(default_factory=dict[ActiveStep, None])

    @property
    def runs_inserted_step(self) -> bool:
        """Whether an inserted step is executing, as opposed to waiting for a time, a condition or a child."""
        return any(step.wait is None for step in self.inserted)


class HistoryOutline:
    """Landmarks in the history with which an execution began. They spare each stall a scan of all records.

    Attributes:
        records: The run's records by name, with those that this execution adds.
        last_outcome: The order of the last outcome. The replay is over once that is delivered.
        last_step: The order of the last record of a step of the handler.
        last_cancellation: The order of the last cancellation, also of one that has come since.
    """

    def __init__(self, records: dict[str, StepRecord], outcomes: list[StepRecord], reached: Container[str]) -> None:
        """`outcomes` are those among `records`. `reached` will hold the names of the steps that the handler reaches."""
        self.records = records
        self._reached = reached
        self._unreached = sorted((record.order, record.name) for record in records.values() if not record.is_internal)
        self._abandoned = sorted((one.order, one.name) for one in outcomes if one.status == StepStatus.ABANDONED)
        self.last_outcome = max((record.order for record in outcomes), default=0.0)
        self.last_step = self._unreached[-1][0] if self._unreached else 0.0
        self.last_cancellation = 0.0

    def last_unreached_step(self) -> float:
        """Return the order of the last recorded step that the handler has not reached, or 0 if there is none."""
        while self._unreached:
            order, name = self._unreached[-1]
            if name not in self._reached:
                return order
            self._unreached.pop()
        return 0.0

    def abandoned_step_after(self, record: StepRecord) -> str | None:
        """Return the name of the first step that the handler had cancelled after a record, if any."""
        index = bisect.bisect(self._abandoned, (record.order, record.name))
        return self._abandoned[index][1] if index < len(self._abandoned) else None


@dataclass(slots=True)
class StalledReplay(Situation):
    """One execution at the moment of a stall.

    Attributes:
        missing: The next outcome in the history, whose step no task has reached.
        offered: The names of the later outcomes for which tasks are waiting.
    """

    missing: Place
    history: HistoryOutline
    steps: PendingSteps
    timers: PendingTimers
    tasks: WorkflowTasks
    offered: Collection[str]

    @property
    def _record(self) -> StepRecord:
        return self.history.records[self.missing.name]

    # ---- the history after the missing outcome ----

    @property
    def has_unreached_later_step(self) -> bool:
        """Whether the history has a later step that this replay has not reached either."""
        return self.history.last_unreached_step() > self.missing.number

    @property
    def has_later_step(self) -> bool:
        """Whether the history has any later step."""
        return self.history.last_step > self.missing.number

    @property
    def has_later_cancellation(self) -> bool:
        """Whether the run was cancelled after the missing outcome."""
        return self.history.last_cancellation >= self.missing.number

    @property
    def was_abandoned(self) -> bool:
        """Whether the missing outcome is that of a step which the handler had cancelled."""
        return self._record.status == StepStatus.ABANDONED

    # ---- the task that had recorded the missing outcome ----

    def new_steps_of_own_task(self) -> list[ActiveStep]:
        """Return the new steps that belong to the task of the missing outcome."""
        return [step for step in self.steps.new if self._is_of_own_task(step)]

    def _is_of_own_task(self, step: ActiveStep) -> bool:
        """Return whether a step belongs to the task that had recorded the missing outcome."""
        record = self._record
        path = step.workflow_task.path
        return is_set_by(record, path) if record.kind == TIMER else record.task == path

    @property
    def own_task_has_new_step(self) -> bool:
        """Whether the task of the missing outcome waits to start a new step."""
        return any(map(self._is_of_own_task, self.steps.new))

    @property
    def own_task_runs_inserted_step(self) -> bool:
        """Whether the task of the missing outcome is executing an inserted step."""
        return any(step.wait is None and self._is_of_own_task(step) for step in self.steps.inserted)

    @property
    def own_task_has_moved_on(self) -> bool:
        """Whether the task of the missing step already waits for the outcome of a later step."""
        missing = self._record
        if missing.is_internal:
            return False
        later = (self.history.records.get(name) for name in self.offered if name[0] != INTERNAL)
        return any(record is not None and record.task == missing.task for record in later)

    # ---- all tasks ----

    @property
    def has_new_steps(self) -> bool:
        """Whether any task waits to start a step that has no record."""
        return bool(self.steps.new)

    @property
    def has_inserted_steps(self) -> bool:
        """Whether any inserted step has started and not ended."""
        return bool(self.steps.inserted)

    @property
    def runs_inserted_step(self) -> bool:
        """Whether an inserted step is executing, as opposed to waiting."""
        return self.steps.runs_inserted_step

    @property
    def keeps_anything_waiting(self) -> bool:
        """Whether the stall holds back a step, a later outcome or a timer that is due."""
        return bool(self.steps.known or self.steps.new or self.timers.due or self.offered)

    @property
    def has_new_sleep(self) -> bool:
        """Whether a task is in an `asyncio.sleep` that has no record."""
        return any(timer.is_sleep for timer in self.timers.new)

    @property
    def has_outside_wait(self) -> bool:
        """Whether a task may be waiting for something other than the workflow's steps, tasks and timers."""
        return self.tasks.has_outside_wait

    @property
    def has_changed_timeout(self) -> bool:
        """Whether `changed_timeout` finds one."""
        return self.changed_timeout() is not None

    def changed_timeout(self) -> WorkflowTimer | None:
        """If the missing outcome is a timeout that has fired, return the timeout that the code now sets instead."""
        record = self._record
        if not is_timeout(record):
            return None
        # The handler must be back in the step that the timeout had cut off. Otherwise its whole block may be gone.
        cut_off_step = self.history.abandoned_step_after(record)
        if cut_off_step is None or cut_off_step not in self.offered:
            return None
        return self.timers.replacement_for(record)
