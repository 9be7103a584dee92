"""Checks of isolated objects."""

from __future__ import annotations

from collections.abc import Iterator

from ringcast import WorkerLost

from ..record import IsolatedProcess, record
from .promises import Violation


def results() -> Iterator[Violation]:
    may_lose_processes = record.was_harsh or "crashes" in record.on
    for one in record.scans.values():
        if one.is_ok and one.result != one.id:
            yield Violation("isolated-result", one)
        if isinstance(one.outcome, WorkerLost) and not may_lose_processes:
            yield Violation("isolated-result:lost", one)


def overlaps() -> Iterator[Violation]:
    latest: dict[object, IsolatedProcess] = {}
    for new in record.isolated:
        # A node that is killed, frozen or cut off cannot report the end before another node takes over.
        place = (new.key, new.process) if record.was_harsh else new.key
        old = latest.get(place)
        if old is not None and (old.ended is None or old.ended > new.began):
            yield Violation("isolated-overlap", f"{old} and {new}")
        latest[place] = new


CHECKS = (results, overlaps)
