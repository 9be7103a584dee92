"""A turn that only changes a row's items, beside a state that is as it was saved. Most steps of a run end with one.

It runs no handler, so it needs no runner, and nothing to roll the state back with.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic

from ....activation.cell import NOT_NOW
from ....activation.envelope import Envelope
from ...turn.inline_save import InlineSave
from ...turn.kept_state import SLICED_STATE
from ...turn.transaction import Transaction

if TYPE_CHECKING:
    from ....stores import Write
    from ...turn.cell import TransactionalCell
    from ..history.run_table import RunTable


def save_items_now(cell: TransactionalCell, envelope: Envelope, table: RunTable, stage: Callable[[], object]) -> Any:
    """Save what `stage` adds to the open transaction, if the actor is idle. Return the same as `Cell.run_now`."""
    state, begin = cell.state, cell.store.begin
    if (
        begin is None
        or cell.task is not None
        or not (cell.life.is_serving and cell.is_sound and cell.host.gate.is_open)
        or (cell.side is not None and cell.side.blocking)
        or cell.must_wait
        or len(state.last_saved) > SLICED_STATE
        or state.has_unchecked_reads
        or state.has_stray_change()
    ):
        return NOT_NOW
    cell.number = cell.turn = cell.number + 1
    cell.current = envelope
    cell.since = cell.last_used = monotonic()
    turn = _ItemTurn(cell, envelope, marks=False)
    try:
        stage()
        write = (None if turn.replies else _like_last(cell, table)) or turn.plan(state.last_saved)[0]
    except Exception:  # an ordinary turn hits the same error, and reports it
        turn.roll_back()
        turn.end_inline()
        return NOT_NOW
    return turn.end_inline() if write is None else InlineSave(turn, None, write, state.last_saved).start(begin)


def _like_last(cell: TransactionalCell, table: RunTable) -> Write | None:
    """Return the next write without planning it, if it is the last one with other items."""
    last, items = cell.row.last_write, cell.items
    if last is None or items is None or not items.changes or items.has_new_head:
        return None
    if len(cell.participants) > 1 or table.settled_at is not None or not table.will_have_runs:
        return None
    return table.with_entries(cell.row.like(last, tuple(items.changes.items())))


class _ItemTurn(Transaction):
    __slots__ = ()

    def roll_back(self) -> None:
        """Undo the changes of items. What a task has done to the state during the save stays."""
        self.before = self.cell.state.mark()
        super().roll_back()
