"""Checks that a node keeps working under a burst or a backlog, and recovers afterwards."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

from ..record import record
from ..switches import HARSH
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
        written = 0 if key in record.backlog_overdue else rows[key]
        if written > 1 or key in record.backlog_overdue:
            yield Violation(f"backlog:{key.partition(' ')[0]}", f"{key} has written {written} rows")


def handles_a_burst_of_tells() -> Iterator[Violation]:
    may_lose_tells = not record.on.isdisjoint((*HARSH, "reset"))
    for key, numbers in record.told_in_burst.items():
        has_repetition = len(set(numbers)) < len(numbers)
        if has_repetition or (len(numbers) < 2 and not may_lose_tells):
            yield Violation("backlog:tell", f"{key} was told 0 and 1, and has handled {numbers}")


CHECKS = (keeps_working, recovers, finishes_the_backlog, handles_a_burst_of_tells)
