"""Load shedding for one mailbox that has fallen behind.

A FIFO queue that is too long starts each call just before its deadline, so that all its work is wasted. `Line`, from
`flow.overload`, measures how long turns take, and decides which calls would be late. This module applies it to a
mailbox at two points: when an ask arrives, and when a message is about to start.

A cell has a backlog only from the time when a message has waited long, until the mailbox is empty or keeps up again.
The owner knows only deadlines, not timeouts. So it takes the time that the newest message has left for the timeout.

Of `Line`'s methods, `admits` says whether a new call would get through in time, and `starts` whether the first has
enough time left. Both say yes until a call has missed its deadline. `wait` estimates the seconds for a number of turns,
and `served` and `advance` record the time that passes. `early` marks a refusal with the time that its call had left, so
that a retry does not lose it.
"""

import math
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ringcast.errors import CallError

from ...flow.overload import BEHIND_FRACTION, Line
from ...flow.refusals import early
from ..messages.call_errors import dropped_from_mailbox, not_queued
from ..messages.envelope import Envelope
from ..messages.mailbox import uncharge

if TYPE_CHECKING:
    from ..cell import Cell


class MailboxBacklog(Line):
    """Measures the turns of one cell, and refuses its messages that would be late. `now` is the monotonic time."""

    __slots__ = ("_handler", "_newest_deadline", "turns")

    def __init__(self, now: float) -> None:
        """Start measuring with the next turn."""
        super().__init__(now)
        self._handler: str | None = None
        """The name of the handler whose turn is being measured."""
        self.turns = 1
        """How many turns share the commit of the running one, and so end together."""
        self._newest_deadline = now
        """The deadline of the newest message that has one."""

    def refuse_if_late(self, cell: Cell, envelope: Envelope, now: float) -> bool:
        """Fail an arriving ask if it would not get through the mailbox in time. Return whether it was failed."""
        message = envelope.message
        reply_to = envelope.reply_to
        if reply_to is None or envelope.deadline == math.inf:
            return False
        self._newest_deadline = envelope.deadline
        waiting = cell.waiting
        if not self.is_refusing or not waiting or message.is_side or message.streams:
            return False

        seconds_left = envelope.deadline - now
        # The running turn is ahead of it too. Messages that will expire before their turn take no time.
        turns_ahead = self.unexpired(waiting + 1, _deadlines(cell), seconds_left, now)
        if self.admits(turns_ahead, seconds_left, now):
            return False
        error = not_queued(cell, message, waiting, self.wait(waiting))
        reply_to.fail(envelope.number, early(error, seconds_left))
        return True

    def drop_head_if_late(self, cell: Cell, now: float) -> bool:
        """Fail the next message if it has too little time left for its turn. Return whether it was failed.

        The cell calls this before each message, so the time between two calls is the duration of a turn.
        """
        queue = cell.queue
        assert queue, "a message is about to start"

        # End the measurement of the previous turn, if one has run since the last call.
        if self._handler is None:
            self.advance(now, was_busy=False)
        else:
            self.served(self._handler, now, turns=self.turns)
            self._handler = None
        self.turns = 1

        envelope = queue[0]
        if now > envelope.deadline:
            return False  # the cell lets it expire, and it takes no turn
        if self._newest_deadline < queue[-1].deadline < math.inf:
            self._newest_deadline = queue[-1].deadline
        handler = envelope.message.name
        if self.starts(handler, envelope.deadline - now, cell.waiting - 1, self._newest_deadline - now, now):
            self._handler = handler
            return False
        turn_queue = cell.host.turn_queue
        # While the lanes refuse calls, the cause is the whole node.
        if turn_queue.active_lanes is None or not turn_queue.active_lanes.is_refusing:
            turn_queue.diagnosis.warn_of_actor(cell.name, handler, cell.waiting)
        drop_head(cell, now, dropped_from_mailbox(cell, envelope.message, len(queue) - 1))
        return True


def drop_head(cell: Cell, now: float, error: CallError) -> None:
    """Take the next message out of a mailbox. Its caller gets `error`, and a tell becomes a dead letter."""
    assert cell.queue, "a message is about to start"
    envelope = cell.queue.popleft()
    uncharge(envelope)
    cell.use_freed_room()
    if envelope.reply_to is not None:
        envelope.reply_to.fail(envelope.number, early(error, envelope.deadline - now))
    else:
        cell.host.dead_letter(cell, envelope, "the actor is overloaded, and the message was about to expire")


def _deadlines(cell: Cell) -> Iterator[float]:
    """Yield the deadlines of the waiting messages, in the order in which they will run."""
    for envelope in cell.queue or ():
        yield envelope.deadline
    for envelope, _ in (cell.parked or {}).values():
        yield envelope.deadline


def updated_backlog(cell: Cell, now: float) -> MailboxBacklog | None:
    """Return the backlog that a cell should have now: a new one if it has fallen behind, None if it has caught up."""
    queue = cell.queue
    backlog = cell.backlog
    if queue:
        # The newest message has about its whole timeout left, which shows how much of it the oldest has used up.
        oldest_has_left = queue[0].deadline - now
        newest_has_left = queue[-1].deadline - now
        # The mailbox has fallen behind once that is more than the fraction `BEHIND_FRACTION`.
        if oldest_has_left < (1.0 - BEHIND_FRACTION) * newest_has_left < math.inf:
            return backlog or MailboxBacklog(now)
    # A backlog is over when no call has been late or refused for some seconds.
    if backlog is None or backlog.is_over(now):
        return None
    return backlog
