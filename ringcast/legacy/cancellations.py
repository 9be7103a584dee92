"""Tells from the fields of a recorded cancellation by which rules its run has unwound. No I/O.

A replay must take the course that the first execution took. Release 0.3 stored no field, and 0.4 two; neither held any
task. Release 0.5 added ``force``, and did not stop retry loops. Later ones store a fourth field.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple


class CancellationRules(NamedTuple):
    """Which of the rules in `replay.unwinding` apply to a cancellation. Both do to one that is saved today."""

    holds_tasks: bool
    stops_loops: bool


def rules_of_cancellation(fields: Sequence[object]) -> CancellationRules:
    """Return the rules of the release that has stored these fields."""
    return CancellationRules(holds_tasks=len(fields) > 2, stops_loops=len(fields) > 3)
