"""Describes a run and its steps as plain data, for handles and operators. No I/O and no clock.

The engine's internal records, such as timers, are not shown.
"""

from collections.abc import Iterable, Mapping
from itertools import zip_longest
from typing import Any

from ..history.format import decode_record
from ..history.records import INTERNAL, LOCK, NO_METADATA, STEP, RunHeader, RunMetadata, StepRecord, StepStatus
from ..history.status import status_of

SHOWN = 20
"""The most steps of one run that `describe` shows."""


def describe(
    id: str,
    header: RunHeader,
    records: Iterable[StepRecord],
    calling: Mapping[str, int] | None = None,
    metadata: RunMetadata = NO_METADATA,
) -> dict[str, Any]:
    """Describe a run briefly, as part of its actor. Of many steps, the unfinished and the latest ones are shown.

    `calling` has the number of the try for each step that is making one now. Only the run's execution knows those.
    """
    # The steps that matter most come last: first the finished ones, then those that wait, then those that run.
    ordered = sorted(records, key=lambda record: (record.is_open, record.order))
    not_running = {record.name: record for record in ordered if not record.is_internal}
    running: list[dict[str, Any]] = []
    for name, try_number in (calling or {}).items():
        record = not_running.pop(name, StepRecord(name, STEP))  # A step has no record during its first try.
        running.append(_basic_fields(record) | {"status": "running", "tries": try_number, "due": None})
    latest = [_basic_fields(record) for record in list(not_running.values())[-SHOWN:]]
    return {
        "id": id,
        "method": header.method,
        "status": status_of(header, has_begun=not metadata.is_queued).value,
        "began": header.began,
        "is_cancelled": header.is_cancelled,
        "error": header.error,
        "step_count": len(not_running) + len(running),
        "steps": [*latest, *running][-SHOWN:],
    }


def describe_steps(
    records: Iterable[StepRecord], metadata: RunMetadata, calling: Iterable[StepRecord] = (), *, has_ended: bool = False
) -> list[dict[str, Any]]:
    """Return the fields of a `RunStep` for each step of a run, in the order in which they began.

    Args:
        records: The run's history.
        metadata: Its metadata, which has the steps that made it fail. Those are taken out of the history for a retry.
        calling: The records of the steps that are making a try now.
        has_ended: Whether the run has ended or failed. A step without an outcome is then shown as abandoned.
    """
    by_name = {record.name: record for record in records}
    by_name |= {record.name: record for record in map(decode_record, metadata.failed)}
    running = {record.name: record.tried() for record in calling}  # A record does not count the present try yet.
    by_name |= running

    steps = [record for record in by_name.values() if not record.is_internal and _has_begun(record)]
    if not has_ended:
        steps += [
            record._replace(name=record.name.lstrip(INTERNAL)) for record in by_name.values() if waits_for_lock(record)
        ]
    # Sort by the beginning of the first try. Records without times go by the history's order.
    steps.sort(key=lambda record: (record.times[:1], record.name in running, record.order))
    return [_all_fields(record, is_running=record.name in running, has_run_ended=has_ended) for record in steps]


def waits_for_lock(record: StepRecord) -> bool:
    """Return whether a record is that of a wait to enter a lock, a semaphore or a limiter, and not to leave one."""
    return record.kind == LOCK and record.is_open and not record.name.endswith(" end")


def _has_begun(record: StepRecord) -> bool:
    """Return whether a step has begun. An operator's retry leaves blank records of the steps that are to run again."""
    return bool(record.times or record.due) or not record.is_open


def _basic_fields(record: StepRecord) -> dict[str, Any]:
    """Describe a step as its record shows it, without its times."""
    return {
        "name": record.name,
        "kind": "child" if record.is_parked and record.is_open else record.kind,
        "status": StepStatus(record.status).name.lower(),
        "tries": record.tries,
        "due": record.due if record.is_open else None,
        "error": record.error,
    }


def _all_fields(record: StepRecord, *, is_running: bool, has_run_ended: bool) -> dict[str, Any]:
    """Describe a step with its present status, and with the Unix times at which it and its tries began and ended."""
    fields = _basic_fields(record)
    if is_running:
        fields |= {"status": "running", "due": None}
    elif record.is_open and has_run_ended:
        fields |= {"status": "abandoned", "due": None}
    elif record.is_open:
        fields["status"] = "waiting"

    # The record has milliseconds: begin, end, begin, and so on. A try that is under way gets None as its end.
    seconds = [milliseconds / 1000 for milliseconds in record.times]
    tries = list(zip_longest(seconds[::2], seconds[1::2]))
    fields["began"] = tries[0][0] if tries else None
    fields["ended"] = tries[-1][1] if tries and not record.is_open else None
    fields["times"] = tries
    return fields
