"""Checks that a node keeps working under a burst or a backlog, and recovers afterwards."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from ..record import record
from .promises import Violation

GOODPUT = 0.5
"""The least share of its capacity that a node must reach in a burst. Other work may take a third of its loop."""


def keeps_working() -> Iterator[Violation]:
    if record.burst_goodput is not None and record.burst_goodput < GOODPUT:
        yield Violation("collapse", f"{record.burst_goodput:.2f} of the capacity was answered in time")


def recovers() -> Iterator[Violation]:
    if failed := record.calls_after_surge.count(False):
        yield Violation("no-recovery", f"{failed} of {len(record.calls_after_surge)} calls failed or were late")


def finishes_the_backlog() -> Iterator[Violation]:
    rows = Counter(record.backlog_rows.rows)
    for key in record.backlog:
        if rows[key] > 1 or (rows[key] == 0 and not _has_misdated_retry(key)):
            yield Violation(f"backlog:{key.partition(' ')[0]}", f"{key} has written {rows[key]} rows")


def _has_misdated_retry(key: str) -> bool:
    """Return whether a run planned to repeat its step while the date was ahead, so that the step is not due yet."""
    return any(
        "step" in entry.values and max(record.date_steps(entry.now, entry.now), default=0) > 0
        for entry in record.cluster.sim.log
        if entry.values.get("actor") == f"swarm.SurgeChore[{key!r}]"
    )


CHECKS = (keeps_working, recovers, finishes_the_backlog)
