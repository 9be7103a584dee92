"""`RollbackGuard`: keeps code from before a ``patched`` from acting on a run that has taken the patch.

A run without ``strict=True`` is blocked if all three hold: the code does not ask for a patch that was answered True, it
skips a step that was recorded after that patch, and a new step would run in its place.

When the replay arrives at the new step, that looks the same as a harmless deployment which has removed an old call of
``patched``, and has added a step. They differ only in whether the recorded step is reached afterwards. So the execution
becomes a *look-ahead*: it runs and records nothing, and each new step returns a `Placeholder`. Then the run is either
blocked, or replayed again in the ordinary way.

A look-ahead is inconclusive if the handler branches on a placeholder, or raises. The run is then blocked only if the
new step stands exactly where the patch was asked for.
"""

from __future__ import annotations

import asyncio
import bisect
from collections.abc import Callable, Container, Iterable
from typing import NamedTuple

from ..history.format import TakenPatch
from ..history.records import StepRecord
from .active_step import ActiveStep
from .deviations import describe
from .placeholder import Placeholder
from .run_host import RunHost

PLACEHOLDER_USES_MAX = 10_000
"""Ends a look-ahead in a loop that only a real result would end. Each recorded step allows some more."""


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


class RollbackGuard:
    """Watches one execution of a run that has taken patches."""

    def __init__(
        self, run: RunHost, patches: Iterable[TakenPatch], reached: Container[str], evict: Callable[[], None]
    ) -> None:
        """`reached` will hold the names of the steps that the handler reaches. `evict` ends the execution."""
        self._run = run
        self._reached = reached
        self._evict = evict
        self._patches = sorted(patches)
        self._asked: set[str] = set()
        self._first_unasked = 0
        self._recorded_steps: list[StepRecord] | None = None
        self._replacements: dict[str, Replacement] = {}
        self._last_suspect = 0.0
        self._uses_left = PLACEHOLDER_USES_MAX + 10 * len(run.records)
        self._has_guessed = False
        self._has_concluded = False

    def patch_asked(self, name: str) -> None:
        """Record that the code knows a patch."""
        self._asked.add(name)
        patches = self._patches
        while self._first_unasked < len(patches) and patches[self._first_unasked].name in self._asked:
            self._first_unasked += 1

    def step_at(self, missing: StepRecord) -> StepRecord | None:
        """Return the handler's step that a stall is about: `missing`, or the step after a missing timer or lock."""
        if not missing.is_internal:
            return missing
        if self._recorded_steps is None:
            steps = (record for record in self._run.records.values() if not record.is_internal)
            self._recorded_steps = sorted(steps, key=lambda record: record.order)
        first = bisect.bisect(self._recorded_steps, missing.order, key=lambda record: record.order)
        later = (self._recorded_steps[index] for index in range(first, len(self._recorded_steps)))
        return next((record for record in later if record.name not in self._reached), None)

    def suspects(self, recorded: StepRecord, new: ActiveStep) -> bool:
        """Return whether only a look-ahead can tell that a `new` step may run where the history has `recorded`."""
        previous = self._run.records.get(new.workflow_task.identity.last_step)
        replacement = Replacement(recorded, new.record, 0.0 if previous is None else previous.order)
        checked_until = self._run.look_ahead.checked_until
        # After an inconclusive look-ahead, one more for each round of a loop would take quadratic time.
        patch = self._patch_at(replacement) if checked_until else self._patch_before(replacement)
        if patch is None or recorded.order <= checked_until:
            return False
        self._replacements.setdefault(recorded.name, replacement)
        self._last_suspect = max(self._last_suspect, recorded.order)
        return True

    def _patch_before(self, replacement: Replacement) -> TakenPatch | None:
        """Return the first unasked patch, if it was taken before the recorded step."""
        if self._first_unasked == len(self._patches):
            return None
        patch = self._patches[self._first_unasked]
        return patch if patch.position < replacement.recorded.order else None

    def _patch_at(self, replacement: Replacement) -> TakenPatch | None:
        """Return an unasked patch that was taken just where the new step stands."""
        first = bisect.bisect_left(self._patches, replacement.previous, key=lambda patch: patch.position)
        end = bisect.bisect_left(self._patches, replacement.recorded.order, key=lambda patch: patch.position)
        return next((patch for patch in self._patches[first:end] if patch.name not in self._asked), None)

    # ---- the look-ahead ----

    def placeholder(self) -> Placeholder:
        """Return the result of a new step."""
        self._count_use()
        return Placeholder(self._guess)

    def _guess(self) -> bool:
        self._has_guessed = True
        self._count_use()
        return self._run.look_ahead.guess

    def _count_use(self) -> None:
        self._uses_left -= 1
        if self._uses_left < 0:
            self.conclude(is_complete=False)
            raise asyncio.CancelledError

    @property
    def has_suspects(self) -> bool:
        """Whether some step that a new one may replace is still not reached."""
        while self._replacements and not self._is_open(next(reversed(self._replacements.values()))):
            self._replacements.popitem()
        return bool(self._replacements)

    def _is_open(self, replacement: Replacement) -> bool:
        return replacement.recorded.name not in self._reached and self._patch_before(replacement) is not None

    def conclude(self, *, is_complete: bool) -> None:
        """End the look-ahead, and block or restart the run. `is_complete`: the handler has gone as far as it can."""
        if self._has_concluded:
            return
        self._has_concluded = True
        state = self._run.look_ahead
        suspects = list(filter(self._is_open, self._replacements.values()))
        if suspects and self._has_guessed and state.guess:
            state.guess = False  # The other branch may lead to the recorded step.
        else:
            for replacement in suspects:
                patch = self._patch_at(replacement)
                if patch is None and is_complete and not self._has_guessed:
                    patch = self._patch_before(replacement)
                if patch is not None:
                    self._run.block(_reason(patch, replacement))
                    return
            state.guess = True
            state.checked_until = self._last_suspect
        self._evict()
        self._run.restart()


def _reason(patch: TakenPatch, replacement: Replacement) -> str:
    return (
        f"it has taken patched({patch.name!r}), which the deployed code does not ask for, and would run "
        f"{describe(replacement.new)} instead of {describe(replacement.recorded)} that it has recorded. If this is a "
        f"rollback, deploy code with that patch again. If the change is intended, keep the call of "
        f"context.patched({patch.name!r}) until this run has ended"
    )
