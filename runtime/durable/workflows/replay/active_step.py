"""`ActiveStep`: one step of one pass, from when the handler reaches it until the handler has its outcome."""

from __future__ import annotations

import asyncio
import enum
from typing import TYPE_CHECKING, Any, NamedTuple

from ..history.records import StepRecord
from .interruption import Interruptible

if TYPE_CHECKING:
    from ....activation.conditions import Condition
    from ..steps.calls import StepCall
    from .tasks import WorkflowTask


class StepPhase(enum.Enum):
    """How far a step is in this pass."""

    HELD = "held"
    """It has not begun."""
    OPEN = "open"
    """It runs or waits."""
    INTERRUPTED = "interrupted"
    """A cancellation of the run is ending its work."""
    ENDING = "ending"
    """Its outcome is on its way to the store."""
    SAVED = "saved"
    """Its outcome waits for its turn."""


HELD, OPEN, INTERRUPTED, ENDING, SAVED = StepPhase  # looking up a member of an enum is slow


class StepWait(NamedTuple):
    """The state of a step that waits while no code of the application runs for it.

    Attributes:
        due: The Unix time at which it ends, if any.
        condition: Its condition, if any.
        is_child: Whether it waits for another run.
        outlasts_activation: Whether something would activate the actor for its end.
    """

    due: float | None = None
    condition: Condition | None = None
    is_child: bool = False
    outlasts_activation: bool = True


class ActiveStep:
    """A step that the handler has reached.

    Attributes:
        record: Its latest record, saved or not.
        number: Counts the steps that the pass has reached.
        cancellation: How the handler has cancelled it. That is raised when the step's turn has come.
        cancelling: The task's count of cancellations when the step was reached.
        scope: Interrupts its work.
        wait: Set while it only waits.
        call: Makes its tries, unless it is a wait or a lock.
        calling: The number of the try that it is making, otherwise 0.
        is_outside: Whether that try runs outside any turn, in this process, or has ended the step there.
    """

    __slots__ = (
        "_is_given",
        "_waiter",
        "branch",
        "call",
        "calling",
        "cancellation",
        "cancelling",
        "is_outside",
        "number",
        "phase",
        "record",
        "scope",
        "task",
        "wait",
    )

    def __init__(self, record: StepRecord, number: int, task: asyncio.Task[Any], branch: WorkflowTask) -> None:
        """Describe a step that has not begun."""
        self.record, self.number, self.task, self.branch = record, number, task, branch
        self.phase, self.cancelling, self.calling = HELD, task.cancelling(), 0
        self.cancellation: asyncio.CancelledError | None = None
        self.scope: Interruptible | None = None
        self.wait: StepWait | None = None
        self.call: StepCall | None = None
        self.is_outside = self._is_given = False
        self._waiter: asyncio.Future[None] | None = None

    def give(self) -> None:
        """Let the step begin, or give it its outcome."""
        self._is_given = True
        if self.phase is HELD:
            self.phase = OPEN
        self.wake()

    def take(self) -> bool:
        """Return whether `give` was called since the last time."""
        is_given, self._is_given = self._is_given, False
        return is_given

    def pause(self) -> asyncio.Future[None]:
        """Return a future for the next `wake`."""
        self._waiter = self.task.get_loop().create_future()
        return self._waiter

    def wake(self) -> None:
        """Have the step's task look again."""
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)

    def interrupt(self) -> None:
        """End the step's work, if it has begun and has no outcome yet."""
        if self.phase is OPEN:
            self.phase = INTERRUPTED
            if self.scope is not None:
                self.scope.interrupt()
