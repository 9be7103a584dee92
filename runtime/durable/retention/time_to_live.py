"""`TimeToLive`: makes each save of a class with ``expire_after`` say when the state expires; see `rules`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ..rows.row_items import RUNS
from ..turn.participant import Participant, Stage
from .rules import SPAN

if TYPE_CHECKING:
    from ...stores import Write
    from ..turn.cell import TransactionalCell


class TimeToLive(Participant):
    """The expiry of one activation's row.

    Attributes:
        has_span: Whether this activation has stored its class's ``expire_after``.
    """

    __slots__ = ("_cell", "_is_planned", "_span", "has_span")

    stage = Stage.DERIVED

    def __init__(self, cell: TransactionalCell, span: float) -> None:
        self._cell, self._span = cell, span
        self.has_span = self._is_planned = False

    def add_to(self, write: Write, state: bytes) -> Write:
        """Give a due time to a row that holds nothing but a state which its owner could find and delete."""
        cell, items = self._cell, self._cell.items
        has_work = write.due is not None or (items is not None and (items.has_work or RUNS in items.extents))
        is_findable = self.has_span or cell.store.is_readable(write.id)
        self._is_planned = write.payload is not None and not has_work and is_findable
        if not self._is_planned:
            return write
        changes = write.items if self.has_span else (*write.items, (SPAN, repr(self._span).encode()))
        return write._replace(due=cell.host.dates.latest() + self._span, items=changes)

    def commit(self) -> None:
        """Note whether the span is stored."""
        self.has_span |= self._is_planned
