"""Describes a run for operators. No I/O and no clock."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from .records import OWN, Head, Record, Status
from .status import status_of

SHOWN = 20
"""The most steps of one run that an operator sees: the latest."""


def describe(
    id: str, head: Head, records: Iterable[Record], calling: Mapping[str, int] | None = None
) -> dict[str, Any]:
    """Describe a run with its open steps, and the latest of the others.

    `calling` has the steps that are making a try, with its number. Only the run's activation knows of those.
    """
    ordered = sorted(records, key=lambda record: (record.is_open, record.order))
    steps = {record.name: record for record in ordered if not record.name.startswith(OWN)}
    running = [
        _step(steps.pop(name, Record(name, "step"))) | {"status": "running", "tries": tries, "due": None}
        for name, tries in (calling or {}).items()
    ]
    return {
        "id": id,
        "method": head.method,
        "status": status_of(head).value,
        "began": head.began,
        "is_cancelled": head.is_cancelled,
        "error": head.error,
        "step_count": len(steps) + len(running),
        "steps": [*map(_step, list(steps.values())[-SHOWN:]), *running][-SHOWN:],
    }


def _step(record: Record) -> dict[str, Any]:
    return {
        "name": record.name,
        "kind": "child" if record.is_parked and record.is_open else "step" if " " in record.kind else record.kind,
        "status": Status(record.status).name.lower(),
        "tries": record.tries,
        "due": record.due if record.is_open else None,
        "error": record.error,
    }
