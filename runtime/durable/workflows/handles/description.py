"""Describes a run for operators. No I/O and no clock."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import zip_longest
from typing import Any

from ..history.format import decode_record
from ..history.records import INTERNAL, NO_METADATA, RunHeader, RunMetadata, StepRecord, StepStatus
from ..history.status import status_of

SHOWN = 20
"""The most steps of one run that an operator sees: the latest."""


def describe(
    id: str,
    header: RunHeader,
    records: Iterable[StepRecord],
    calling: Mapping[str, int] | None = None,
    metadata: RunMetadata = NO_METADATA,
) -> dict[str, Any]:
    """Describe a run with its open steps, and the latest of the others.

    `calling` has the steps that are making a try, with its number. Only the run's activation knows of those.
    """
    ordered = sorted(records, key=lambda record: (record.is_open, record.order))
    steps = {record.name: record for record in ordered if not record.name.startswith(INTERNAL)}
    running = [
        _step(steps.pop(name, StepRecord(name, "step"))) | {"status": "running", "tries": tries, "due": None}
        for name, tries in (calling or {}).items()
    ]
    return {
        "id": id,
        "method": header.method,
        "status": status_of(header, has_begun=not metadata.is_queued).value,
        "began": header.began,
        "is_cancelled": header.is_cancelled,
        "error": header.error,
        "step_count": len(steps) + len(running),
        "steps": [*map(_step, list(steps.values())[-SHOWN:]), *running][-SHOWN:],
    }


def describe_steps(
    records: Iterable[StepRecord], metadata: RunMetadata, calling: Iterable[StepRecord] = (), *, has_ended: bool = False
) -> list[dict[str, Any]]:
    """Return the fields of a `RunStep` for each step, in the order in which they began.

    `calling` has the records of the steps that are making a try. Those that were open when the run ended are abandoned.
    """
    known = {record.name: record for record in (*records, *(decode_record(value) for value in metadata.failed))}
    running = {record.name: record.tried() for record in calling}

    def described(record: StepRecord) -> dict[str, Any]:
        step, times = _step(record), [time / 1000 for time in record.times]
        if record.name in running:
            step |= {"status": "running", "due": None}
        elif record.is_open:
            step |= {"status": "abandoned", "due": None} if has_ended else {"status": "waiting"}
        tries = list(zip_longest(times[::2], times[1::2]))
        began, ended = tries[0][0] if tries else None, tries[-1][1] if tries and not record.is_open else None
        return step | {"began": began, "ended": ended, "times": tries}

    steps = [
        one
        for one in (known | running).values()
        if one.name[0] != INTERNAL and (one.times or not one.is_open or one.due)
    ]
    return list(map(described, sorted(steps, key=lambda one: (one.times[:1], one.name in running, one.order))))


def _step(record: StepRecord) -> dict[str, Any]:
    return {
        "name": record.name,
        "kind": "child" if record.is_parked and record.is_open else record.kind,
        "status": StepStatus(record.status).name.lower(),
        "tries": record.tries,
        "due": record.due if record.is_open else None,
        "error": record.error,
    }
