"""Checks of checkpoints."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from operator import itemgetter

from ..record import record
from .promises import Violation


def counters_only_rise() -> Iterator[Violation]:
    if record.was_taken_over:
        return  # the store may have let a node continue that had no copy
    for key, saved in record.checkpoints.items():
        # The order of reading counts: a frozen process may hear that its save has succeeded long after the next one's.
        for (before, _), (number, at) in pairwise(sorted(saved, key=itemgetter(1))):
            if number <= before:
                yield Violation("checkpoint-lost", f"counter {key} has saved {number} after {before}, at {at:.3f}")


CHECKS = [counters_only_rise]
