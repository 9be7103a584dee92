"""What the look-aheads of `rollbacks` know about a recorded step that a new one may replace."""

from __future__ import annotations

from dataclasses import dataclass
from typing import NamedTuple

from ..history.records import StepRecord


class Replacement(NamedTuple):
    """A new step at which the handler has arrived, where the history has another step.

    Attributes:
        recorded: The step in the history.
        new: The new step.
        previous: The order of the last recorded step that the new step's task has passed, or 0.
    """

    recorded: StepRecord
    new: StepRecord
    previous: float


@dataclass(slots=True)
class Suspect:
    """What the look-aheads have found out about a recorded step that they have not reached.

    Attributes:
        replacement: That step, and the new one.
        is_passed: Whether one has reached a later step of the same task.
        is_conclusive: Whether the first has ended without raising, and without a visible decision on a placeholder.
    """

    replacement: Replacement
    is_passed: bool = False
    is_conclusive: bool = False
