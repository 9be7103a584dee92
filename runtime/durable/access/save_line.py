"""The saves that a node has with its store, as a line under the rule of `flow.overload`.

A turn that has run is always saved, even if its caller has given up. So the line is kept short at its entrance: while
the store is overloaded, an ask that may save is refused before its turn.
"""

import math
from typing import TYPE_CHECKING, Final

from ringcast._timing.clock import monotonic

from ...activation.messages.call_errors import not_saved_in_time
from ...activation.messages.envelope import Envelope
from ...flow.overload import Line
from ...flow.refusals import early

if TYPE_CHECKING:
    from ...activation.cell import Cell
    from ...activation.host import Host

LEAST: Final = 1024
"""Saves that may always be pending. A store works on many at once, so fewer may be slow without waiting in line."""


class SaveLine:
    """The pending saves of one node.

    Attributes:
        pending: Their number. Whoever raises it calls `ended`.
        line: Present from a missed deadline until the store keeps up again.
    """

    def __init__(self, host: Host) -> None:
        self.pending = 0
        self.line: Line | None = None
        self._host = host

    def ended(self) -> None:
        """Note that the store has answered a save."""
        self.pending -= 1
        if self.line is not None:
            self.line.served("save", now := monotonic())
            if not self.pending or self.line.is_over(now):
                self.line = self._host.refuse_if_store_is_late = None

    def missed(self) -> None:
        """Note that a call has missed its deadline while its turn was being saved."""
        if self.pending >= LEAST:
            now = monotonic()
            self.line = self.line or Line(now)
            self.line.missed(now)
            self._host.refuse_if_store_is_late = self._turns_away

    def _turns_away(self, cell: Cell, envelope: Envelope) -> bool:
        line = self.line
        message = envelope.message
        reply_to = envelope.reply_to
        now = monotonic()
        if line is None or reply_to is None or self.pending < LEAST or envelope.deadline == math.inf:
            return False
        if not message.is_transaction or message.is_side or message.streams:
            return False
        line.advance(now)
        if line.admits(self.pending, envelope.deadline - now, now):
            return False
        reply_to.fail(envelope.number, early(not_saved_in_time(cell, message, self.pending), envelope.deadline - now))
        return True
