"""Checks of the calls that blocking code makes through `own_node`."""

from __future__ import annotations

from collections.abc import Iterator

from ..record import record
from .promises import Violation

RUNS_MAX = 8
"""Each lost or leaving node may repeat the code once, but an actor that is unavailable does not."""


def results() -> Iterator[Violation]:
    for one in record.callouts.values():
        if one.is_ok and one.result not in (one.id, None):
            yield Violation("own-node-call:reply", one)
        if any(len(steps) != len(set(steps)) for steps in one.steps):
            yield Violation("own-node-call:twice", one)
        if len(one.steps) > RUNS_MAX:
            yield Violation("own-node-call:repeated", one)
        if not record.was_harsh and any(steps != sorted(steps) for steps in one.steps):
            yield Violation("own-node-call:order", one)


CHECKS = (results,)
