"""Checks of tasks."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import record
from .promises import Violation


def tasks() -> Iterator[Violation]:
    loses_nodes = record.was_harsh or record.had("leave")
    for one in record.computations.values():
        if one.is_ok and (one.result != one.id or not one.runs):
            yield Violation("task-result", one)
        if len(one.runs) > 1 and not (one.retries and loses_nodes):
            yield Violation("task-twice", one)
        if isinstance(one.outcome, BaseException) and not loses_nodes:
            yield Violation("task-failed", one)


CHECKS = (tasks,)
