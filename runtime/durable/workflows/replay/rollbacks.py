"""`RollbackGuard`: keeps code from before a ``patched`` from acting on a run that has taken the patch.

A run without ``strict=True`` is blocked if all three hold: the code does not ask for a patch that was answered True, it
skips a step that was recorded after that patch, and a new step would run in its place.

When the replay arrives at the new step, that looks the same as a harmless deployment which has removed an old call of
``patched``, and has added a step. They differ only in whether the recorded step is reached afterwards. So the execution
becomes a *look-ahead*: it runs and records nothing, and each new step returns a `Placeholder`. Then the run is either
blocked, or replayed again in the ordinary way.

A placeholder can send the handler down another path than the real result would. So there are up to three look-aheads,
in which the results are true, false and None. If none reaches the recorded step, `_rolled_back_patch` decides.
"""

from __future__ import annotations

import asyncio
import bisect
from collections.abc import Callable, Container, Iterable

from ..history.format import TakenPatch
from ..history.records import StepRecord
from .active_step import ActiveStep
from .deviations import describe
from .placeholder import Placeholder
from .run_host import RunHost
from .suspects import Replacement, Suspect

PLACEHOLDER_USES_MAX = 10_000
"""Ends a look-ahead in a loop that only a real result would end. Each recorded step allows some more."""


class RollbackGuard:
    """Watches one execution of a run that has taken patches."""

    def __init__(
        self,
        run: RunHost,
        patches: Iterable[TakenPatch],
        reached: Container[str],
        evict: Callable[[], None],
        literals: Callable[[], set[str]],
    ) -> None:
        """`reached` will hold the names of the steps that the handler reaches. `evict` ends the execution.

        `literals` returns the strings in the handler's code.
        """
        self._literals = literals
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

    def placeholder(self) -> Placeholder | None:
        """Return the result of a new step."""
        self._count_use()
        return None if self._run.look_ahead.guess is None else Placeholder(self._guess, self._count_use)

    def _guess(self) -> bool:
        self._has_guessed = True
        self._count_use()
        return bool(self._run.look_ahead.guess)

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
        self._add_findings(is_conclusive=is_complete and state.guess is True and not self._has_guessed)
        suspects = [
            suspect
            for name, suspect in state.suspects.items()
            if name not in state.reached and self._is_open(suspect.replacement)
        ]
        if suspects and state.guess is not None:
            # Another branch may lead to the recorded step. A placeholder cannot notice a test with `is None`.
            state.guess = False if state.guess and self._has_guessed else None
        else:
            state.guess = True
            state.suspects.clear()
            state.reached.clear()
            state.asked.clear()
            literals = self._literals() if suspects else set[str]()
            for suspect in suspects:
                patch = self._rolled_back_patch(suspect, literals)
                if patch is not None:
                    self._run.block(_reason(patch, suspect.replacement))
                    return
            state.checked_until = self._last_suspect
        self._evict()
        self._run.restart()

    def _add_findings(self, *, is_conclusive: bool) -> None:
        """Combine what this look-ahead has seen with what the earlier ones have."""
        state = self._run.look_ahead
        state.asked |= self._asked
        for name in state.asked:
            self.patch_asked(name)
        reached = [record for name, record in self._run.records.items() if name in self._reached]
        reached.sort(key=lambda record: record.order)
        state.reached.update(record.name for record in reached)
        last_of_task = {record.task: record.order for record in reached}
        for name, replacement in self._replacements.items():
            suspect = state.suspects.setdefault(name, Suspect(replacement, is_conclusive=is_conclusive))
            suspect.is_passed |= last_of_task.get(replacement.recorded.task, 0.0) > replacement.recorded.order

    def _rolled_back_patch(self, suspect: Suspect, literals: set[str]) -> TakenPatch | None:
        """Return the patch to block the run for, or None if a real result may still lead to the recorded step."""
        adjacent = self._patch_at(suspect.replacement)
        patch = adjacent or self._patch_before(suspect.replacement)
        assert patch is not None, "the suspect is open"
        names_patch = patch.name in literals
        if not names_patch and suspect.replacement.recorded.name in literals:
            # This is how code looks once an old call of `patched` has been removed.
            return patch if suspect.is_passed and suspect.is_conclusive else None
        if suspect.is_passed or suspect.is_conclusive:
            return patch
        return None if names_patch else adjacent


def _reason(patch: TakenPatch, replacement: Replacement) -> str:
    return (
        f"it has taken patched({patch.name!r}), which the deployed code does not ask for, and would run "
        f"{describe(replacement.new)} instead of {describe(replacement.recorded)} that it has recorded. If this is a "
        f"rollback, deploy code with that patch again. If the change is intended, keep the call of "
        f"context.patched({patch.name!r}) until this run has ended"
    )
