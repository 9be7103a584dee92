"""`AddedStatements`: finds a step that a deployment has added to a loop whose iterations lie in the run's past.

Names do not show that, so a *statement* is known by the place in the code that calls the step.
"""

from collections.abc import Callable, Container, Hashable
from typing import NamedTuple

from ringcast.interpreter.frames import call_path

from .task_identity import TaskIdentity


class _NewStep(NamedTuple):
    """A step without a record.

    Attributes:
        position: The order of the last outcome that the handler had got.
        recorded_before: How many recorded steps the look-ahead had met by then.
    """

    name: str
    statement: Hashable
    task: TaskIdentity
    position: float
    recorded_before: int


class AddedStatements:
    """The statements that call the steps of one execution. Both methods that add one are called from inside it."""

    def __init__(self, running_task: Callable[[], TaskIdentity]) -> None:
        self._running_task = running_task
        self._new: list[_NewStep] = []
        self._recorded_statements: set[Hashable] = set()
        self._recorded_count = 0
        self._latest_recorded: dict[TaskIdentity, int] = {}
        """For each task, the value of `_recorded_count` after its latest recorded step."""

    def add_new(self, name: str, position: float) -> None:
        """Note that the running code calls a step which has no record."""
        self._new.append(_NewStep(name, call_path(), self._running_task(), position, self._recorded_count))

    def add_recorded(self) -> None:
        """Note that the running code calls a recorded step, during a look-ahead."""
        self._recorded_statements.add(call_path())
        self._recorded_count += 1
        self._latest_recorded[self._running_task()] = self._recorded_count

    def step_of_past_iterations(self, recorded: Container[str], named: Container[str]) -> str | None:
        """Return a step in the run's past whose statement has no record, and comes again after further outcomes.

        Steps that have been `recorded` since do not count, nor do those that the code has `named` as known.
        """
        in_past: dict[Hashable, _NewStep] = {}
        for step in self._new:
            if step.name in recorded or step.name in named or step.statement in self._recorded_statements:
                continue
            first = in_past.get(step.statement)
            if first is not None and first.position != step.position:
                return first.name
            if first is None and self._is_in_past(step):
                in_past[step.statement] = step
        return None

    def _is_in_past(self, step: _NewStep) -> bool:
        """Return whether a recorded step has followed, in the same task or in one that has started it."""
        task: TaskIdentity | None = step.task
        while task is not None and self._latest_recorded.get(task, 0) <= step.recorded_before:
            task = task.parent
        return task is not None
