"""`MailboxThrottle`: lets sent messages into a mailbox a few at a time.

Thousands of outboxes may send to one actor at once. Their messages are stored and can wait, whereas a caller cannot. So
they queue up here, outside the mailbox, and a caller finds only a few of them ahead of it.
"""

from collections import deque
from contextvars import Context
from itertools import islice
from typing import TYPE_CHECKING, Final

from ...activation.messages.delivery import DeliveryAttempt
from ...activation.messages.envelope import Envelope
from ..turn.savepoint import SHARED_MAX

if TYPE_CHECKING:
    from ...activation.cell import Cell

ALWAYS_ADMITTED: Final = 2
"""Sent messages that a mailbox takes in any case: one that runs, and one that keeps the actor busy after it."""

OTHERS_PER_EXTRA: Final = 4
"""A mailbox takes one more for so many other messages in it, so that callers do not starve the senders either."""


class _TargetQueue:
    """The sent messages for one actor.

    Attributes:
        admitted: How many are in its mailbox, or are running.
        waiting: Those that wait to be let in, oldest first.
    """

    __slots__ = ("admitted", "waiting")

    def __init__(self) -> None:
        self.admitted = 0
        self.waiting: deque[tuple[DeliveryAttempt, Envelope]] = deque()


class MailboxThrottle:
    """The sent messages that have reached one node, and wait for room in their targets' mailboxes."""

    def __init__(self) -> None:
        self._queues: dict[Cell, _TargetQueue] = {}
        """Only for the targets that have a message admitted or waiting."""
        self._admitted: dict[DeliveryAttempt, Cell] = {}

    def add(self, cell: Cell, delivery: DeliveryAttempt, envelope: Envelope) -> None:
        """Put a message into its target's mailbox, now or when there is room. `on_delivery_ended` must follow."""
        if envelope.message.is_side:  # It runs alongside the actor's turns, and so holds up nobody.
            cell.host.admit(cell, envelope)
            return
        if cell not in self._queues:
            self._queues[cell] = _TargetQueue()
        self._queues[cell].waiting.append((delivery, envelope))
        self._admit_waiting(cell)

    def waiting_for(self, cell: Cell, limit: int) -> list[DeliveryAttempt]:
        """Return up to `limit` of the oldest messages that wait to be let into an actor's mailbox."""
        queue = self._queues.get(cell)
        if queue is None:
            return []
        return [delivery for delivery, _ in islice(queue.waiting, limit)]

    def on_delivery_ended(self, delivery: DeliveryAttempt) -> None:
        """Give the place of a delivery that has ended to the next message for the same target."""
        cell = self._admitted.pop(delivery, None)
        if cell is None:  # It took no place.
            return
        queue = self._queues[cell]
        queue.admitted -= 1
        if queue.waiting:
            # Not at once, since the cell may be in the middle of emptying its mailbox.
            cell.host.loop.call_soon(self._admit_waiting, cell, context=Context())
        elif not queue.admitted:
            del self._queues[cell]

    def _admit_waiting(self, cell: Cell) -> None:
        """Move waiting messages into an actor's mailbox while it has room. If the actor is ending, fail them."""
        queue = self._queues.get(cell)
        if queue is None:
            return
        while queue.waiting:
            delivery, envelope = queue.waiting[0]
            # Up to `SHARED_MAX` such turns are saved with one write, and so hold up a caller no longer than one other
            # message does.
            room = SHARED_MAX if envelope.message.is_shared else ALWAYS_ADMITTED
            other_messages = max(cell.waiting - queue.admitted, 0)
            if queue.admitted >= room + other_messages // OTHERS_PER_EXTRA:
                break
            queue.waiting.popleft()
            if cell.life.is_ending or not cell.is_registered:
                reason = f"{cell.name} is moving, or has ended on node {cell.host.node_id}"
                delivery.end_with((reason, False))  # This does not count as a try, and the sender repeats it.
            else:
                queue.admitted += 1
                self._admitted[delivery] = cell
                cell.host.admit(cell, envelope)
        if not queue.admitted and not queue.waiting:
            self._queues.pop(cell, None)
