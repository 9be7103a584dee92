"""A mailbox that has fallen behind, as a line under the rule of `flow.overload`.

A cell has a backlog only from the time when a message has waited long, until the mailbox is empty or keeps up again.
The owner knows only deadlines, so it takes the time that the newest message has left for the timeout.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ringcast.errors import CallError

from ...flow.overload import EARLY, Line
from ...flow.refusals import early
from ..messages.call_errors import crowded_out, turned_away
from ..messages.envelope import Envelope
from ..messages.mailbox import uncharge

if TYPE_CHECKING:
    from ..cell import Cell


class MailboxBacklog(Line):
    """Measures the turns of one cell, and refuses its messages that would be late."""

    __slots__ = ("_handler", "_latest", "turns")

    def __init__(self, now: float) -> None:
        """Start measuring with the next turn."""
        super().__init__(now)
        self._handler: str | None = None
        """The handler of the running turn."""
        self.turns = 1
        """How many turns share the commit of the running one."""
        self._latest = now
        """The deadline of the newest message that has one."""

    def turns_away(self, cell: Cell, envelope: Envelope, now: float) -> bool:
        """Fail an ask that arrives now, if it would be late; return whether it was."""
        message, sink = envelope.message, envelope.sink
        if sink is None or envelope.deadline == math.inf:
            return False
        self._latest = envelope.deadline
        waiting = cell.waiting
        if not (self.is_refusing and waiting) or message.is_side or message.streams:
            return False
        left, ahead = envelope.deadline - now, waiting + 1  # the running turn is ahead of it too
        if self.admits(self.unexpired(ahead, _deadlines(cell), left, now), left, now):
            return False
        sink.fail(envelope.number, early(turned_away(cell, message, waiting, self.wait(waiting)), left))
        return True

    def drops_head(self, cell: Cell, now: float) -> bool:
        """Fail the next message if it would be late, and return whether it was. Otherwise its turn begins now."""
        queue = cell.queue
        assert queue, "a message is about to start"
        if self._handler is None:
            self.advance(now, was_busy=False)
        else:
            self.served(self._handler, now, turns=self.turns)
            self._handler = None
        self.turns = 1
        envelope = queue[0]
        if now > envelope.deadline:
            return False  # it expires, and takes no turn
        if self._latest < queue[-1].deadline < math.inf:
            self._latest = queue[-1].deadline
        if self.starts(envelope.message.name, envelope.deadline - now, cell.waiting - 1, self._latest - now, now):
            self._handler = envelope.message.name
            return False
        drop_head(cell, now, crowded_out(cell, envelope.message, len(queue) - 1))
        return True


def drop_head(cell: Cell, now: float, error: CallError) -> None:
    """Take the next message out of a mailbox, and fail its caller with `error`."""
    assert cell.queue, "a message is about to start"
    uncharge(envelope := cell.queue.popleft())
    cell.use_freed_room()
    if (sink := envelope.sink) is not None:
        sink.fail(envelope.number, early(error, envelope.deadline - now))
    else:
        cell.host.dead_letter(cell, envelope, "the actor is overloaded, and the message was about to expire")


def _deadlines(cell: Cell) -> Iterator[float]:
    yield from (envelope.deadline for envelope in cell.queue or ())
    yield from (envelope.deadline for envelope, _ in (cell.parked or {}).values())


def reviewed(cell: Cell, now: float) -> MailboxBacklog | None:
    """Return the backlog that a cell should have now, if any."""
    queue, backlog = cell.queue, cell.backlog
    if queue and queue[0].deadline - now < (1.0 - EARLY) * (queue[-1].deadline - now) < math.inf:
        return backlog or MailboxBacklog(now)
    return None if backlog is None or backlog.is_over(now) else backlog
