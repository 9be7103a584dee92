"""`TimeToLive`: adds the time of expiry to each save of an activation, and checks it before the next message.

An active actor whose state expires is stopped, and the next claim deletes the state. But a stop waits for open streams
and background calls, and the actor answers nothing meanwhile. If it has any, the state is deleted in a turn instead.
"""

import time
from functools import partial
from typing import TYPE_CHECKING

from ...activation.cell import UPKEEP
from ..rows.row_items import RUNS
from ..turn.participant import TurnParticipant, WriteStage
from .rules import SPAN, encode_span

if TYPE_CHECKING:
    from ...stores import Write
    from ..turn.cell import TransactionalCell
    from .expiry import Expiry


class TimeToLive(TurnParticipant):
    """The expiry of one activation's row.

    Attributes:
        has_span: Whether this activation has stored its class's ``expire_after``.
    """

    __slots__ = ("_cell", "_due", "_expiry", "_is_deleting", "_span", "_staged_due", "has_span")

    stage = WriteStage.DERIVED

    def __init__(self, expiry: Expiry, cell: TransactionalCell, span: float, due: float | None) -> None:
        """`due` is the Unix time at which the loaded state expires, or None if it does not."""
        self._expiry = expiry
        self._cell = cell
        self._span = span
        self._due = due
        self._staged_due = due
        self._is_deleting = False
        self.has_span = False
        cell.guard_start = self.expire_if_due

    @property
    def is_running(self) -> bool:
        """Whether the row's `due` is the time at which its state expires."""
        return self._due is not None

    def add_to(self, write: Write, state: bytes) -> Write:
        """Set the write's `due` to the time of expiry, if it stores a state that can expire."""
        self._staged_due = None
        if not self._can_expire(write):
            return write
        self._staged_due = self._expiry.agreed_clock.latest() + self._span
        items = write.items if self.has_span else (*write.items, (SPAN, encode_span(self._span)))
        return write._replace(due=self._staged_due, items=items)

    def _can_expire(self, write: Write) -> bool:
        items = self._cell.items
        # Reminders, undelivered messages and runs keep a state from expiring, and need the row's `due` themselves.
        has_work = write.due is not None or (items is not None and (items.has_work or RUNS in items.extents))
        if write.payload is None or has_work:
            return False
        # A poll finds the actor by its row's name, which lacks the key if that is very long. One check is enough.
        return self.has_span or self._cell.store.is_readable(write.id)

    def commit(self) -> None:
        """Record when the saved state expires. Also set an alarm, because a short span could end between two polls."""
        self._due = self._staged_due
        if self._due is not None:
            self.has_span = True
            self._expiry.alarms.expect(self._cell.actor_class, self._cell.key, self._due)

    def expire_if_due(self) -> bool:
        """If the state has expired, have it deleted before the actor's next message, and return True."""
        cell = self._cell
        due = self._due
        # This runs before messages, so the cheap comparison with the local clock comes first.
        if due is None or due > time.time():
            return False
        if due > self._expiry.agreed_clock.earliest() or cell.actor is None:
            return False
        if self._is_deleting or cell.life.is_ending:
            return True
        self._is_deleting = True
        if cell.side:  # It has open streams or background calls.
            cell.maintenance.post(partial(self._delete_in_turn, due))
            cell.promote(UPKEEP)  # The deletion goes ahead of the waiting messages.
        else:
            cell.retire("idle")
        return True

    async def _delete_in_turn(self, due: float) -> None:
        cell = self._cell
        try:
            was_saved_meanwhile = self._due != due
            if was_saved_meanwhile or not await self._expiry.agreed_clock.has_passed(due):
                return
            context = cell.create_context()
            await context.delete_state()
            await context.save()
            self._expiry.count_deletion(cell.actor_class)
            if cell.side is not None and cell.side.background:
                self._expiry.log_background_call(cell.actor_class)
        finally:
            self._is_deleting = False
