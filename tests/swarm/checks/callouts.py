"""Checks of the calls that blocking code makes through `own_node`."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import record
from .promises import Violation


def results() -> Iterator[Violation]:
    for one in record.callouts.values():
        if one.is_ok and one.result not in (one.id, None):
            yield Violation("own-node-call:reply", one)
        if any(len(steps) != len(set(steps)) for steps in one.steps):
            yield Violation("own-node-call:twice", one)
        if not record.was_harsh and any(steps != sorted(steps) for steps in one.steps):
            yield Violation("own-node-call:order", one)


CHECKS = (results,)
