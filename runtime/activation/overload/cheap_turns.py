"""Lets an overloaded node answer very cheap calls at once.

To queue or to reject a call takes longer than a handler that only looks something up. Under a flood of such calls, a
node that queued them would spend all its time on the queue. So they still run inline, for a part of each iteration.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from ringcast.clock import monotonic

from ..cell import NOT_NOW, SUSPENDED
from ..messages.envelope import Envelope

if TYPE_CHECKING:
    from ..cell import Cell

ITERATION_PART: Final = 0.1
"""The fraction of a call's time for which cheap turns may run in one iteration. Further calls are queued."""

ITERATION_MAX: Final = 0.5
"""The most seconds that this may be."""


def run_if_cheap(cell: Cell, envelope: Envelope) -> Any:
    """Do what `Cell.run_now` does although the node is overloaded, if the handler's recent turns were cheap."""
    turn_queue = cell.host.turn_queue
    handler = turn_queue.costs.handlers[cell.kind.name, envelope.message.name]
    if not handler.is_cheap or envelope.chain:
        return NOT_NOW
    began = monotonic()
    turn_queue.watch_iteration(began)
    if turn_queue.cheap_seconds >= min(ITERATION_PART * (envelope.deadline - began), ITERATION_MAX):
        return NOT_NOW

    turn_queue.exempt = envelope
    try:
        value = cell.run_now(envelope, began)
    finally:
        turn_queue.exempt = None
    if value is not NOT_NOW:
        seconds = monotonic() - began
        turn_queue.cheap_seconds += seconds
        handler.total += seconds
        handler.judge(seconds, has_suspended=value is SUSPENDED)
    return value
