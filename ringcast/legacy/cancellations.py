"""Tells from the fields of a recorded cancellation by which rules its run has unwound. No I/O.

A replay must take the course that the first execution took. Release 0.3 stored no field, and 0.4 two; neither held any
task. Release 0.5 added ``force``, and did not stop retry loops. Those up to 0.11 store a fourth field, and let
a task's steps work again once it had got the exception. Later ones store a fifth.
"""

from collections.abc import Sequence
from typing import NamedTuple


class CancellationRules(NamedTuple):
    """Which of the rules in `replay.unwinding` apply to a cancellation. All do to one that is saved today."""

    holds_tasks: bool
    stops_loops: bool
    lasts: bool


def rules_of_cancellation(fields: Sequence[object]) -> CancellationRules:
    """Return the rules of the release that has stored these fields."""
    return CancellationRules(holds_tasks=len(fields) > 2, stops_loops=len(fields) > 3, lasts=len(fields) > 4)
