"""`TimeToLive`: makes each save of a class with ``expire_after`` say when the state expires, and heeds that time.

An active actor whose state expires is stopped, and the next claim deletes the state. But a stop would wait for streams
and background calls, and answer nothing meanwhile. So beside those, the state is deleted in a turn instead.
"""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING

from ...activation.cell import UPKEEP
from ..rows.row_items import RUNS
from ..turn.participant import TurnParticipant, WriteStage
from .rules import SPAN

if TYPE_CHECKING:
    from ...stores import Write
    from ..turn.cell import TransactionalCell
    from .expiry import Expiry


class TimeToLive(TurnParticipant):
    """The expiry of one activation's row.

    Attributes:
        has_span: Whether this activation has stored its class's ``expire_after``.
    """

    __slots__ = ("_cell", "_due", "_expiry", "_is_deleting", "_planned", "_span", "has_span")

    stage = WriteStage.DERIVED

    def __init__(self, expiry: Expiry, cell: TransactionalCell, span: float, due: float | None) -> None:
        """Start with a state that expires at the Unix time `due`, or with none that does."""
        self._expiry = expiry
        self._cell = cell
        self._span = span
        self._due = self._planned = due
        self.has_span = self._is_deleting = False
        cell.guard_start = self.expire_if_due

    @property
    def is_running(self) -> bool:
        """Whether the row's `due` is the time at which its state expires."""
        return self._due is not None

    def add_to(self, write: Write, state: bytes) -> Write:
        """Give a due time to a row that holds nothing but a state which its owner could find and delete."""
        cell = self._cell
        items = self._cell.items
        self._planned = None
        has_work = write.due is not None or (items is not None and (items.has_work or RUNS in items.extents))
        if write.payload is None or has_work or not (self.has_span or cell.store.is_readable(write.id)):
            return write
        self._planned = self._expiry.agreed_clock.latest() + self._span
        changes = write.items if self.has_span else (*write.items, (SPAN, repr(self._span).encode()))
        return write._replace(due=self._planned, items=changes)

    def commit(self) -> None:
        """Note when the state expires. A short span would end between two polls."""
        self._due = due = self._planned
        if due is not None:
            self.has_span = True
            self._expiry.alarms.expect(self._cell.actor_class, self._cell.key, due)

    def expire_if_due(self) -> bool:
        """Have a state that has expired deleted before the actor's next message, and return whether it has."""
        cell = self._cell
        due = self._due
        if due is None or due > time.time() or due > self._expiry.agreed_clock.earliest() or cell.actor is None:
            return False
        if not (self._is_deleting or cell.life.is_ending):
            self._is_deleting = True
            if cell.side:
                cell.maintenance.post(partial(self._delete, due))
                cell.promote(UPKEEP)
            else:
                cell.retire("idle")
        return True

    async def _delete(self, due: float) -> None:
        try:
            if self._due == due and await self._expiry.agreed_clock.has_passed(due):  # a turn may have saved meanwhile
                context = self._cell.create_context()
                await context.delete_state()
                await context.save()
                self._expiry.note_deletion(self._cell.actor_class)
                if self._cell.side is not None and self._cell.side.background:
                    self._expiry.warn_of_background_call(self._cell.actor_class)
        finally:
            self._is_deleting = False
