"""`Forecast`: finds out whether a run that has skipped records would be blocked later, at a step in its future.

It is a look-ahead that needs no new step to begin, and that goes on for as long as any record is unreached. There are
three, as for any look-ahead. A record that one of them reaches is safe.
"""

from __future__ import annotations

import math
from dataclasses import dataclass, field

from ringcast.interpreter.frames import exception_of_task

from ..durable.workflows.history.records import StepRecord
from ..durable.workflows.replay import mismatches
from ..durable.workflows.replay.execution import Execution
from ..durable.workflows.replay.outline import HistoryOutline
from ..durable.workflows.replay.replacements import ReplacementGuard

_USES_MAX = 1000
"""How many placeholders a forecast makes and uses. Many workflows never end."""

_PATIENCE = 1.0


@dataclass(slots=True)
class ForecastFindings:
    """What the forecasts for one run have found.

    Attributes:
        found: The steps that the code has reached or named.
        reasons: Why the run would be blocked if it never reached a record, by the name of that record.
        doubts: The records whose calls may still come, behind a place where the code has choked on a placeholder.
        is_complete: Whether no further forecast is needed.
    """

    found: set[str]
    reasons: dict[str, str] = field(default_factory=dict[str, str])
    doubts: list[str] = field(default_factory=list[str])
    is_complete: bool = False

    @property
    def reason(self) -> str | None:
        """Why the run would be blocked, if it would."""
        return next((reason for name, reason in self.reasons.items() if name not in self.found), None)

    @property
    def doubt(self) -> str | None:
        """A skipped step of which the forecasts cannot tell whether a later one repeats it."""
        return next((name for name in self.doubts if name not in self.found), None)


class Forecast(ReplacementGuard):
    """The guard of an execution that is a look-ahead from its beginning."""

    def __init__(self, execution: Execution, outline: HistoryOutline, findings: ForecastFindings) -> None:
        running_task = execution.scheduler.tasks.running_identity
        super().__init__(execution.run, outline, execution.reached, running_task, execution.evict)
        self._findings = findings
        self._uses_left = _USES_MAX

    @property
    def is_idle(self) -> bool:
        """False, because no step may start."""
        return False

    @property
    def patience(self) -> float:
        """The seconds for which to wait for a slow task."""
        return _PATIENCE

    @property
    def next_wanted(self) -> StepRecord | None:
        """The earliest record that the code has not reached."""
        return next(iter(self._unreached_records()), None)

    def try_out(self, new: StepRecord, *, will_run: bool) -> None:
        """Note the records whose call a step would make."""
        if will_run and (repeats := self._with_same_call(new)):
            reason = mismatches.repeated(repeats, new)
            for record in repeats:
                self._findings.reasons.setdefault(record.name, reason)

    def _judge(self) -> None:
        findings = self._findings
        # The run cannot get past these. Its next new step is blocked, and so is its end.
        if missing := self._missed_at(math.inf):
            reason = mismatches.cut_short(missing, "would go on", self._unasked_patch(missing[0]))
            for record in missing:
                findings.reasons.setdefault(record.name, reason)
        findings.found.update(name for name, record in self._records.items() if self._is_found(record))
        state = self._run.handover.look_ahead
        # This runs as the handler ends. Most uses of a result raise if it is None, so that says nothing.
        if state.guess is not None and isinstance(exception_of_task(), TypeError | ValueError):
            findings.doubts += [record.name for record in self._unreached_records() if record.call]
        is_all_found = all(record.name in findings.found for record in self._unreached_records())
        findings.is_complete = is_all_found or state.guess is None
        state.guess = False if state.guess else None
