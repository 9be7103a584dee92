"""`Deviations`: reports where the code of a workflow departs from the history that it replays.

By default the engine infers what a deployment has changed, and carries on. Each inference is logged when it is made.
A workflow with ``strict=True`` is blocked instead.
"""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from ..history.records import INTERNAL, STEP, TIMER, StepRecord

if TYPE_CHECKING:
    from ..actor_host import ActorHost
    from .run_host import RunHost

_ADVICE = "guard a change with context.patched(), or use @handler(strict=True) to block such a run"


class Deviations:
    """Logs the deviations of one execution, or blocks its run.

    Attributes:
        is_strict: Whether the handler has ``strict=True``.
        skipped_until: Records up to this order may be unreachable, because the run has passed them by before.
        rewound_until: An operator's retry has changed the history up to this order, so it may have gaps there.
    """

    __slots__ = ("_actor", "_method", "_run", "is_strict", "rewound_until", "skipped_until")

    def __init__(self, actor: ActorHost, run: RunHost, method: str, *, is_strict: bool) -> None:
        self.is_strict = is_strict
        self.skipped_until = run.extras.skipped_until
        self.rewound_until = run.extras.rewound_until
        self._actor = actor
        self._run = run
        self._method = method

    def log_inserted(self, step: str, before: StepRecord) -> None:
        """Log that a new step runs in the past of the run, in front of a record."""
        self._log("a new step runs in a run's past", step=step.lstrip(INTERNAL), before=before.name.lstrip(INTERNAL))

    def log_skipped(self, record: StepRecord) -> None:
        """Log that no task has reached a record, unless an earlier execution has passed it by already."""
        if record.order > self.skipped_until:
            self._log("a run skips a record that its code no longer reaches", step=record.name.lstrip(INTERNAL))
            self.accept_gaps_until(record.order)

    def accept_gaps_until(self, order: float) -> None:
        """Save that the run has gone past the records up to `order`, so that a later ``strict=True`` accepts that."""
        if order > self.skipped_until:
            self.skipped_until = order
            self._run.save_soon(partial(self._run.stage_extras, skipped_until=order))

    def _log(self, event: str, **fields: str) -> None:
        actor = self._actor
        actor.log.warning(event, actor=actor.name, method=self._method, id=self._run.id, **fields, advice=_ADVICE)

    def block(self, record: StepRecord, instead: str) -> None:
        """Block a strict run. `instead` says what the handler did in place of reaching `record`."""
        self._run.block(
            f"it has strict=True, and its code does not match its history: that has {describe(record)}, but the "
            f"handler {instead}. Deploy the former code again, or put the change behind context.patched()"
        )


def describe(record: StepRecord) -> str:
    """Return words for a record, such as "the step 'charge'"."""
    if record.kind == TIMER:
        return f"a timer of asyncio that fired after {record.delay:.3g} s"
    noun = record.kind if not record.is_internal else STEP
    return f"the {noun} {record.name.lstrip(INTERNAL)!r}"
