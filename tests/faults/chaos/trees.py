"""Measures how soon the permanent actors of a killed node restart after its eviction."""

from __future__ import annotations

from collections.abc import AsyncGenerator

from tests.faults.chaos.tree import COUNTS, SURVIVORS, restarts

from .figures import Figure

__all__ = ["trees"]


async def trees(rounds: int) -> AsyncGenerator[Figure]:
    """Kill the node that hosts the actors in each round, and report the slowest round."""
    for count in COUNTS:
        found = [(await restarts(count))["view to all live"] for _ in range(rounds)]
        slowest = max(found)
        what = f"{count:,} permanent actors of a killed node live again on {SURVIVORS}, from the view"
        measured = f"{slowest:.2f} s" if rounds == 1 else f"{min(found):.2f} to {slowest:.2f} s in {rounds} rounds"
        yield Figure(what, measured)
