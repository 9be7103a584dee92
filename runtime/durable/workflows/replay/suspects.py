"""Finds the recorded steps that `rollbacks` protects: the first one after each patch."""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Iterable
from typing import NamedTuple

from ..history.format import TakenPatch
from ..history.records import StepRecord
from .task_identity import ancestors_of


class Suspect(NamedTuple):
    """A new step at which the handler has arrived, where the history has the first step after a patch."""

    recorded: StepRecord
    new: StepRecord


def patches_by_step(patches: Iterable[TakenPatch], steps: Iterable[StepRecord]) -> dict[str, list[str]]:
    """Return the names of the patches, by the name of the first step after each. `steps` are in recorded order.

    Only the steps of the task that has asked for the patch count, and those of the tasks that it has started since.
    """
    by_task: dict[int, deque[TakenPatch]] = defaultdict(deque)
    for patch in sorted(patches, key=lambda patch: (patch.position, patch.children)):
        by_task[patch.task].append(patch)
    found: dict[str, list[str]] = {}
    for step in steps:
        for task, child in [*ancestors_of(step.task), (step.task, math.inf)]:
            waiting = by_task[task]
            while waiting and waiting[0].position < step.order and waiting[0].children < child:
                found.setdefault(step.name, []).append(waiting.popleft().name)
    return found
