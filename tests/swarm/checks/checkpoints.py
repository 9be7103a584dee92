"""Checks of checkpoints."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

from ..record import record
from .promises import Violation


def counters_only_rise() -> Iterator[Violation]:
    if record.was_taken_over:
        return  # the store may have let a node continue that had no copy
    for key, saved in record.checkpoints.items():
        for (before, _), (number, at) in pairwise(saved):
            if number <= before:
                yield Violation("checkpoint-lost", f"counter {key} has saved {number} after {before}, at {at:.3f}")


CHECKS = [counters_only_rise]
