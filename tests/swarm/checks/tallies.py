"""Checks of shared commits and indexes."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import record
from .promises import Violation


def one_at_a_time() -> Iterator[Violation]:
    for addition in record.additions:
        if addition.is_cleared or (ids := record.survey.tallies.get(addition.key)) is None:
            continue
        if ids.count(addition.id) > 1:
            yield Violation("saved-twice:tally", addition)
        if addition.id in ids and (addition.fails or addition.is_refused):
            yield Violation("failure-saved:tally", addition)
        if addition.is_ok and ids[addition.position - 1 : addition.position] != [addition.id]:
            yield Violation("shared-commit", f"{addition}, and the state is {ids}")


def findings() -> Iterator[Violation]:
    for what, found, expected in record.findings:
        if found != expected:
            yield Violation("index", f"{what}: found {found}, expected {expected}")


CHECKS = (one_at_a_time, findings)
