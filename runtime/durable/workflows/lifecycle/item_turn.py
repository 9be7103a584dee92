"""A fast path for saving records: a turn that changes only the row's items, and leaves the state as it was saved.

Most steps end with such a write. It runs no handler, so it needs no task, and no copy of the state to roll back to.
"""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic

from ....activation.cell import NOT_NOW
from ....activation.messages.envelope import Envelope
from ...turn.inline_save import InlineSave
from ...turn.state_tracker import SLICED_STATE
from ...turn.transaction import Transaction

if TYPE_CHECKING:
    from ....stores import Write
    from ...turn.cell import TransactionalCell
    from .run_table import RunTable


def save_items_now(cell: TransactionalCell, envelope: Envelope, table: RunTable, stage: Callable[[], object]) -> Any:
    """If the actor is idle, open a transaction, call `stage` to fill it, and start its write at once.

    Returns:
        ``NOT_NOW`` if the caller must queue an ordinary turn instead. ``SUSPENDED`` if the write is under way; the
        reply target of `envelope` then hears how it has ended. Anything else if the turn is over and saved.
    """
    begin_write = cell.store.begin  # None if the store cannot start a write without a task
    if begin_write is None or not _may_take_fast_path(cell):
        return NOT_NOW

    # Occupy the actor, as the beginning of any turn does.
    cell.number += 1
    cell.turn = cell.number
    cell.current = envelope
    cell.since = cell.last_used = monotonic()

    saved_state = cell.state.last_saved
    turn = _ItemTurn(cell, envelope, may_change_state=False)
    try:
        stage()
        # A stored reply to an idempotency key needs a fully planned write. Without one, the last write may serve again.
        write = None if turn.replies else _write_like_last(cell, table)
        if write is None:
            write = turn.plan(saved_state)[0]
    except Exception:  # the ordinary turn will hit the same error, and report it
        turn.roll_back()
        turn.end_inline()
        return NOT_NOW
    if write is None:  # nothing has changed
        return turn.end_inline()
    return InlineSave(turn, None, write, saved_state).start(begin_write)


def _may_take_fast_path(cell: TransactionalCell) -> bool:
    """Return whether no turn is running, the actor may write at once, and its state is known to be unchanged."""
    # `task` runs the actor's ordinary turns, and `side` has the calls that run beside those.
    is_busy = cell.task is not None or (cell.side is not None and cell.side.blocking)
    # The activation takes messages, its state is known to match its row, and the node holds its lease.
    may_write = cell.life.is_serving and cell.is_sound and cell.host.gate.is_open
    if is_busy or not may_write or cell.must_wait:
        return False
    state = cell.state
    # A large state is compared in slices, which takes a task.
    return not (len(state.last_saved) > SLICED_STATE or state.has_unchecked_reads or state.has_stray_change())


def _write_like_last(cell: TransactionalCell, table: RunTable) -> Write | None:
    """Return the row's previous write with the staged items in place of its own, if nothing else needs to differ.

    That is the case from one step of a run to the next, and spares planning a write.
    """
    last = cell.row.last_write
    items = cell.items
    if last is None or items is None or not items.changes or items.has_new_head:
        return None
    # The workflows are one participant in the actor's transactions. Any other, such as an outbox, may add to the write.
    has_other_features = len(cell.participants) > 1
    # The write also says when the row is next due. That changes when the runs go idle, or the last one ends or fails.
    changes_wakeup = table.staged_wakeup is not None or not table.will_have_runs or table.will_all_be_failed
    if has_other_features or changes_wakeup:
        return None
    return table.with_entries(cell.row.next_write_like(last, tuple(items.changes.items())))


class _ItemTurn(Transaction):
    """A transaction that has taken no copy of the state."""

    __slots__ = ()

    def roll_back(self) -> None:
        """Undo the changes of items. If some task has changed the state during the write, that change stays."""
        self.stray_state = self.cell.state.begin_turn()
        super().roll_back()
