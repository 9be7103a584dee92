"""Decides what may be deleted from the store, and explains why that is safe. No I/O.

**An empty row** may be removed at any time, provided that it has no items, and still has the version at which it was
found empty. The store starts each new row above all versions that it has removed (see `FLOOR`). So a delayed write of a
former owner matches no version, and epochs and message numbers keep increasing. Removing the row of an active actor
would lose no data, but its next save would be fenced.

**A message's receipt** may be removed once the sender has saved that the message was delivered. A paused node may still
repeat that message. So a target that finds no receipt reads the sender's row, and runs the message only if it is still
waiting there. The order matters: if the target read the sender's row first, the message could be handled and its
receipt removed between the two reads.

**A step's receipt** may be removed once the step has succeeded or its run has ended; see `workflows.history.receipts`.

**A state** expires at its row's `due`, which each save sets to the current time plus the class's span. The span is
stored too, in the item `SPAN`, so that a deployment can change it. A row that lacks either is of unknown age, and its
span starts now. An expired state counts as absent even before it is deleted. No single machine's clock decides that it
has expired; see `agreed`.
"""

import math
import statistics
from collections.abc import Collection

SPAN = "@expiry"
"""The key of the item that holds the span with which a row's `due` was computed."""

EARLIEST_TIME = 2.0
"""A `due` below this is not a time, but a marker for pending work, such as `AT_ONCE`."""


def encode_span(span: float | None) -> bytes | None:
    """Return the value of the item `SPAN`. None deletes the item."""
    return None if span is None else repr(span).encode()


def decode_span(value: bytes | None) -> float | None:
    """Return the seconds in the item `SPAN`, or None if the row has no such item."""
    return None if value is None else float(value)


def was_written(schema: int) -> bool:
    """Return whether a row was ever written, given its schema version. A claim alone creates it with version 0."""
    return schema != 0


def may_remove_row(claimant: str, me: str, members: Collection[str], *, is_owner: bool, is_active: bool) -> bool:
    """Return whether this node is to remove an empty row.

    Only the last claimant knows whether an activation still uses the row. The owner takes over once that node is gone.

    Args:
        claimant: The id of the node that has claimed the row last.
        me: The id of this node.
        members: The ids of the cluster's members.
        is_owner: Whether this node owns the row's actor.
        is_active: Whether this node is using the row.
    """
    if is_active:
        return False
    return claimant == me or (is_owner and claimant not in members)


def expiry(due: float | None, stored_span: float | None, span: float, now: float) -> float:
    """Return the Unix time at which the state expires in a row that has no pending work.

    Args:
        due: The row's due time.
        stored_span: The span with which that was computed.
        span: The span that the class has now.
        now: The Unix time from which a state of unknown age is counted.
    """
    if due is None or stored_span is None or due < EARLIEST_TIME:
        return now + span
    return due + (span - stored_span)


def agreed(leads: Collection[float | None], tolerance: float) -> tuple[float, float]:
    """Return by how much the true time is at least and at most ahead of this node's, if most clocks are right.

    Args:
        leads: By how many seconds each witness's wall clock is ahead of this node's; None if that is unknown.
        tolerance: A smaller difference counts as none.
    """
    known = [0.0]  # This node's own clock has a vote too.
    known += [lead if abs(lead) >= tolerance else 0.0 for lead in leads if lead is not None]
    # A clock that is unknown could be far behind, so it votes against every deletion.
    unknown = [-math.inf for lead in leads if lead is None]
    return statistics.median_low(known + unknown), statistics.median_high(known)
