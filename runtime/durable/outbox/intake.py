"""Lets sent messages into a mailbox a few at a time. They are stored and can wait, whereas a caller cannot."""

from __future__ import annotations

from collections import deque
from contextvars import Context
from itertools import islice
from typing import TYPE_CHECKING, Final

from ...activation.messages.delivery import DeliveryAttempt
from ...activation.messages.envelope import Envelope
from ..turn.savepoint import SHARED_MAX

if TYPE_CHECKING:
    from ...activation.cell import Cell

LEAST: Final = 2
"""Sent messages that a mailbox takes in any case: one that runs, and one that keeps the actor busy after it."""

OTHERS: Final = 4
"""A mailbox takes one more for so many other messages in it, so that callers do not starve the senders either."""


def _room(envelope: Envelope) -> int:
    """Return how many are let in. A whole shared commit holds up a caller no longer than one other message."""
    return SHARED_MAX if envelope.message.is_shared else LEAST


class _Door:
    __slots__ = ("inside", "waiting")

    def __init__(self) -> None:
        self.inside = 0
        self.waiting: deque[tuple[DeliveryAttempt, Envelope]] = deque()


class Intake:
    """The sent messages that have reached one node, and wait for their targets' mailboxes in order."""

    def __init__(self) -> None:
        """Start without any."""
        self._doors: dict[Cell, _Door] = {}
        self._inside: dict[DeliveryAttempt, Cell] = {}

    def add(self, cell: Cell, delivery: DeliveryAttempt, envelope: Envelope) -> None:
        """Queue a message now, or when its turn is near. `ended` must follow."""
        if envelope.message.is_side:  # it holds up nobody, however long it runs
            cell.host.admit(cell, envelope)
            return
        if cell not in self._doors:
            self._doors[cell] = _Door()
        self._doors[cell].waiting.append((delivery, envelope))
        self._let_in(cell)

    def waiting_for(self, cell: Cell, most: int) -> list[DeliveryAttempt]:
        """Return the first messages that wait to be let into a mailbox."""
        door = self._doors.get(cell)
        return [] if door is None else [delivery for delivery, _ in islice(door.waiting, most)]

    def ended(self, delivery: DeliveryAttempt) -> None:
        """Note the end of a delivery."""
        if (cell := self._inside.pop(delivery, None)) is None:
            return
        door = self._doors[cell]
        door.inside -= 1
        if door.waiting:  # later, since the cell may be in the middle of emptying its mailbox
            cell.host.loop.call_soon(self._let_in, cell, context=Context())
        elif not door.inside:
            del self._doors[cell]

    def _let_in(self, cell: Cell) -> None:
        if (door := self._doors.get(cell)) is None:
            return
        while door.waiting and door.inside < _room(door.waiting[0][1]) + max(cell.waiting - door.inside, 0) // OTHERS:
            delivery, envelope = door.waiting.popleft()
            if cell.life.is_ending or not cell.is_registered:
                delivery.end_with((f"{cell.name} is moving, or has ended on node {cell.host.node_id}", False))
            else:
                door.inside += 1
                self._inside[delivery] = cell
                cell.host.admit(cell, envelope)
        if not door.inside and not door.waiting:
            self._doors.pop(cell, None)
