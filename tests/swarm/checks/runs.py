"""Checks of resumable handlers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from ..record import Operation, record
from .promises import Violation


def ends() -> Iterator[Violation]:
    for errand in record.errands.values() if record.survey.has_marks else ():
        marks = set(errand.marks)
        has_begun = errand.is_ok or errand.calls or errand.is_cancelled or marks - {"signal"}
        if has_begun and not marks & {"end", "cancelled"} and not _is_misdated(errand):
            yield Violation("run-stopped", errand)
        if errand.result not in (None, errand.id):
            yield Violation("wrong-reply:run", errand)
        if errand.is_cancelled and "end" in marks:
            yield Violation("run-not-cancelled", errand)
        if "end" in marks:
            saving = {name for group in errand.plan for name in group if name.startswith(("turn", "other"))}
            if not marks >= {"begin", *saving}:
                yield Violation("step-count:lost", errand)


def _is_misdated(run: Operation) -> bool:
    """Return whether a run may have got a deadline while the date was ahead, which is then not due for as long."""
    return max(record.date_steps(run.sent, record.now), default=0) > 0


def steps() -> Iterator[Violation]:
    uses = Counter(id for errand in record.errands.values() for ids in errand.calls.values() for id in set(ids))
    for errand in record.errands.values():
        if len(set(errand.marks)) < len(errand.marks):
            yield Violation("step-count:twice", errand)
        if errand.repeated:
            yield Violation("step-repeated", errand)
        if any(name.startswith("once") and len(ids) > 1 for name, ids in errand.calls.items()):
            yield Violation("once-twice", errand)
        if errand.interrupted and not (record.was_harsh or record.had("store")):
            yield Violation("work-cut-short:step", errand)
        if any(len(set(ids)) > 1 or ids[0] is None or uses[ids[0]] > 1 for ids in errand.calls.values()):
            yield Violation("message-id:step", errand)


def deployments() -> Iterator[Violation]:
    for run in record.redeployed_runs.values():
        if run.repeated:
            yield Violation("step-repeated:redeployed", run)
        if run.is_owed and not _is_misdated(run):
            yield Violation("run-blocked", run)


CHECKS = (ends, steps, deployments)
