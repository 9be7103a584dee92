"""Rewinds a history, so that an operator's retry runs some of its steps again. No I/O and no clock."""

import math
from collections.abc import Collection, Iterable

from .records import PARENT, STEP, TIMER, StepRecord, StepStatus

Changes = dict[str, StepRecord | None]
"""New records by name. None removes the record of that name."""

_STEP_INTERRUPTED = "ringcast.errors:StepInterrupted"


def for_retry(
    records: Iterable[StepRecord], acted_until: float, blamed: Collection[str], settled_until: float = 0
) -> Changes:
    """Return the changes after which a failed run repeats the steps that failed last.

    Args:
        records: The history of the run.
        acted_until: The order of the last outcome that the handler had got when it last reached a step. The run may
            have acted on that outcome and all before it, so they must stay. Later ones may turn out differently.
        blamed: The names of the steps whose exceptions have ended the run.
        settled_until: If an added step has failed in the run's past, the end of that past. The run has acted on those
            outcomes before, so only the added steps among them run again.
    """
    changes: Changes = {}
    for record in records:
        # A step that a deployment has added lies between the whole numbers.
        is_added = record.name in blamed or (record.order % 1 and not record.is_internal)
        if record.order <= acted_until or (record.order <= settled_until and not is_added):
            continue
        # A timer of asyncio that has fired, such as the timeout that failed the run, gets its full time again.
        if record.kind == TIMER:
            changes[record.name] = None
        elif record.status == StepStatus.ABANDONED:
            # Such as a sibling that a task group has cancelled. Its record stays, because a step with `once=True`
            # must still know that it has begun.
            changes[record.name] = record._replace(is_reopened=True, ran_for=0.0, survived_cancel=False)
        elif record.status == StepStatus.FAILED:
            # A step with `once=True` that was cut off may have taken effect. It runs again only if it is the very
            # failure that the operator retries.
            was_cut_off = record.outcome[0] == _STEP_INTERRUPTED
            if record.name in blamed or not was_cut_off:
                # A call to another actor must remember its attempt, or it would use an old idempotency key again.
                has_call_state = record.attempt or record.is_parked
                changes[record.name] = _not_yet_run(record) if has_call_state else None
    return changes


def for_restart(records: Collection[StepRecord], step: str) -> Changes:
    """Return the changes after which a run repeats the step of this name, and all that it has recorded since."""
    first = min((record.order for record in records if record.name == step), default=math.inf)
    changes: Changes = {}
    for record in records:
        # `order` is a record's place in the history. The record of the parent workflow says who waits for the run, and
        # stays.
        if record.order < first or record.kind == PARENT:
            continue
        # Waits, timers, locks and the like have no idempotency key to remember, so they simply start anew.
        if record.kind != STEP:
            changes[record.name] = None
        elif not record.is_open:  # an open step stays as it is, since its call may still be running
            # With the same attempt, and so the same idempotency key, another actor would only repeat its reply.
            changes[record.name] = _not_yet_run(record).with_next_attempt()
    return changes


def _not_yet_run(record: StepRecord) -> StepRecord:
    """Return an open record that keeps only what a step knows about its calls to another actor."""
    return StepRecord(record.name, record.kind, attempt=record.attempt, is_parked=record.is_parked)
