"""Decides what may leave the store. No I/O.

**An empty row** may go at any time, if it still has the version at which it was seen empty. The store starts every new
row above all versions that it has removed (see `FLOOR`). So a former owner's write finds no version that it knows, and
epochs and the numbers of messages go on rising. Removing the row of a running actor would only fence it.

**A receipt** may go once its sender has saved that the message is done with. A paused node may still repeat that
message, so a target that finds no receipt looks into the sender's row, and runs the message only if it waits there. It
must look after it has missed the receipt: in between, the message could be handled and its receipt removed.

**A state** expires by its row's `due`, which each save sets to its own time plus the class's *span*. The span is stored
too, in the item `SPAN`, so that a release may change it. A row that lacks either is of unknown age, and starts now.
From that moment on it is gone, whether or not it was deleted yet. No machine's wall clock decides that alone; see
`agreed`.
"""

from __future__ import annotations

import math
import statistics
from collections.abc import Collection

SPAN = "@expiry"
"""The key of the item that holds the span with which a row's `due` was computed, as text."""

EARLIEST_TIME = 2.0
"""A `due` below this is no time, but marks work."""


def may_remove_row(claimant: str, me: str, members: Collection[str], *, is_owner: bool, is_active: bool) -> bool:
    """Return whether this node is to remove an empty row. Only its last claimant knows that nobody uses it."""
    return not is_active and (claimant == me or (is_owner and claimant not in members))


def expiry(due: float | None, stored_span: float | None, span: float, now: float) -> float:
    """Return the Unix time at which a state expires, given the `due` and the span in a row that has no work."""
    if due is None or stored_span is None or due < EARLIEST_TIME:
        return now + span
    return due + (span - stored_span)


def agreed(leads: Collection[float | None], tolerance: float) -> tuple[float, float]:
    """Return by how much the true time is at least and at most ahead of this node's, if most clocks are right.

    Args:
        leads: By how many seconds each witness's wall clock is ahead of this node's; None if that is unknown.
        tolerance: A smaller difference counts as none.
    """
    known = [0.0, *(lead if abs(lead) >= tolerance else 0.0 for lead in leads if lead is not None)]
    return statistics.median_low(known + [-math.inf] * (len(leads) + 1 - len(known))), statistics.median_high(known)
