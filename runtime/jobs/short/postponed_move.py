"""`PostponedMove`: keeps a running short job's activation from moving until its actor has joined the attempt.

A move lets a running job finish first. But a cell that is ending starts no actor, and without one only a plain success
can be saved. Any other outcome would be lost, and the next node would repeat the attempt.
"""

from __future__ import annotations

from contextvars import Context
from typing import TYPE_CHECKING

from ...activation.lifecycle.life import EndReason

if TYPE_CHECKING:
    from ...durable.durable_cell import DurableCell
    from .attempt import FirstAttempt

JOIN_TIMEOUT = 10.0
"""The most seconds for which a move waits for the join, unless the node is leaving."""


def is_move(cell: DurableCell, reason: EndReason) -> bool:
    """Return whether an activation that ends for this reason is moving to another node."""
    # An actor that has lost track of its row also ends as "moved", but it can save nothing more.
    return reason in ("leaving", "moved") and not cell.row.is_stale


class PostponedMove:
    """A request to end the activation, which is repeated after the join, the attempt's end, or a timeout.

    Attributes:
        is_waiting: False once the request is repeated, so that it is not postponed again.
    """

    def __init__(self, cell: DurableCell, attempt: FirstAttempt, reason: EndReason) -> None:
        """Begin to wait. `reason` is the argument of the postponed `Cell.retire`."""
        self.is_waiting = True
        self._cell = cell
        self._reason: EndReason = reason
        # No actor can start during an outage of the store. A leaving node may use its whole drain to wait that out.
        seconds = cell.host.supervision.stop_timeout if reason == "leaving" else JOIN_TIMEOUT
        self._timer = cell.host.loop.call_later(seconds, self._proceed, context=Context())
        attempt.call_after_join_or_end(self._proceed)

    def _proceed(self) -> None:
        """Let the activation move. Both the timer and the attempt call this, and the first call counts."""
        self._timer.cancel()
        if self.is_waiting:
            self.is_waiting = False
            self._cell.retire(self._reason)
