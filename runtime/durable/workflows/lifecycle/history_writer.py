"""`HistoryWriter`: saves what the runs of one actor have to record.

A run holds no turn, but only a turn may write the actor's row. So the writer takes turns of its own, which go ahead of
the mailbox. Each of them saves all changes that are waiting, so many steps and runs share one write. A write that fails
is tried again for as long as the activation lasts.

Each change is a function that stages something. A cell that is no longer sound, because its state may not match its
row, can save nothing more.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextvars import Context
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays

from .....actors.messages import HandlerOptions, Message
from ....activation.cell import NOT_NOW, SUSPENDED, UPKEEP
from ....activation.messages.envelope import Envelope
from ...turn.inline_save import InlineSave
from ...turn.state_tracker import SLICED_STATE
from ...turn.transaction import Transaction

if TYPE_CHECKING:
    from ....stores import Write
    from ...turn.cell import TransactionalCell
    from ..replay.run_host import Change
    from .run import WorkflowRun
    from .run_table import RunTable

_FIRST_PAUSE = 0.05
_LONGEST_PAUSE = 2.0


def save_items_now(cell: TransactionalCell, envelope: Envelope, table: RunTable, stage: Callable[[], object]) -> Any:
    """A fast path for saving records: a turn that changes only the row's items, and leaves the state as it was saved.

    If the actor is idle, open a transaction, call `stage` to fill it, and start its write at once.

    Most steps end with such a write. It runs no handler, so it needs no task, and no copy of the state to roll back to.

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


@lru_cache(256)
def _writer_message(class_name: str) -> Message:
    """Return the hidden handler that a writer's turn runs, for the actors of one class. Its argument is the writer."""

    async def take_turn(_actor: object, writer: HistoryWriter) -> None:
        await writer.take_turn()

    return Message(class_name, UPKEEP, take_turn, False, HandlerOptions(), False, True)


class HistoryWriter:
    """The unsaved changes of one activation's runs.

    For the cell it has two roles: the `TurnRequest` that asks for a turn, and the `ReplyTarget` that hears how that
    turn has ended.
    """

    task = None
    """For `TurnRequest`: the cell's own task does the work."""

    def __init__(
        self, cell: TransactionalCell, table: RunTable, on_unwritable: Callable[[WorkflowRun, Exception], None]
    ) -> None:
        """`on_unwritable` is told of a run's change that has raised an exception, and was dropped."""
        self.peer = cell.host.node_id
        self.envelope = Envelope(_writer_message(cell.actor_class.name), (self,), reply_to=self)
        self._cell = cell
        self._table = table
        self._on_unwritable: Callable[[WorkflowRun, Exception], None] | None = on_unwritable
        self._waiting: list[tuple[Change, WorkflowRun | None, asyncio.Future[None] | None]] = []
        """Each unsaved change, in order, with its run and the future for its write."""
        self._staged_count = 0
        """How many of the waiting changes the running turn has staged."""
        self._has_requested_turn = False
        """True from the request for a turn until that turn, and any pause after its failure, is over."""
        self._is_on_fast_path = False
        self._is_stopped = False
        self._has_logged_stray_change = False
        self._backoff: Iterator[float] | None = None
        self._pause = 0.0
        """Seconds to wait after the present turn before asking for the next."""

    @property
    def is_busy(self) -> bool:
        """Whether any change is not saved yet."""
        return bool(self._waiting)

    def save_soon(self, change: Change, run: WorkflowRun | None, saved: asyncio.Future[None] | None = None) -> None:
        """Queue a change behind all earlier ones.

        Args:
            change: Adds to the open transaction. After a failed write it is called again.
            run: The run that is blocked if `change` raises. With None, such an exception fails the whole write.
            saved: Completed after the write, or cancelled if the change is dropped.
        """
        if not self._is_stopped:
            self._waiting.append((change, run, saved))
            self._request_turn()
        elif saved is not None:
            saved.cancel()

    def save(self, change: Change, run: WorkflowRun | None) -> asyncio.Future[None]:
        """Queue a change, and return a future for its write. That is cancelled if the activation ends first."""
        saved: asyncio.Future[None] = self._cell.host.loop.create_future()
        self.save_soon(change, run, saved)
        return saved

    def stop(self) -> None:
        """Called when the activation ends: take no further changes, and cancel the futures of those that wait.

        A write that is under way may still succeed. The next activation finds out by reading the history.
        """
        self._is_stopped = True
        for _, _, saved in self._waiting:
            if saved is not None:
                saved.cancel()

    def break_cycles(self) -> None:
        """Drop the references that lead back to a stopped writer. Only its turns need them, and it takes no more."""
        self.envelope = Envelope(self.envelope.message)
        self._on_unwritable = None

    # ---- getting a turn ----

    def _request_turn(self) -> None:
        """Ask for a turn, unless one is on its way."""
        if self._has_requested_turn or self._is_stopped:
            return
        self._has_requested_turn = True
        self._staged_count = 0
        cell = self._cell
        if cell.task is None and cell.life.is_serving:
            # The actor is idle. Wait for one iteration, so that the other tasks that are ready can add their changes.
            cell.host.loop.call_soon(self._try_fast_path, context=Context())
        else:
            cell.request_turn(self)

    def _try_fast_path(self) -> None:
        """Save the waiting changes without queueing a turn, if the actor is still idle. Otherwise queue one."""
        if self._is_stopped:
            return
        self._is_on_fast_path = True
        # `NOT_NOW` means that it takes an ordinary turn. `SUSPENDED` means that the write is under way, and that
        # `reply` or `fail` will be called when it ends.
        result = save_items_now(self._cell, self.envelope, self._table, self._stage_waiting)
        if result is NOT_NOW:
            self._is_on_fast_path = False
            self._staged_count = 0
            self._cell.request_turn(self)
        elif result is not SUSPENDED:  # it is saved already
            self.reply(0, None)

    async def take_turn(self) -> None:
        """Be the handler of a queued turn: add the waiting changes to its transaction."""
        cell = self._cell
        assert cell.transaction is not None
        # `before` is the state as this turn has found it. If that is not what was last saved, no turn has made the
        # change.
        has_stray_change = cell.transaction.stray_state not in (None, cell.state.last_saved)
        if has_stray_change and not self._has_logged_stray_change:
            self._has_logged_stray_change = True
            cell.host.log.info(
                "the state was changed outside a turn; if a step did that, the change may happen twice",
                actor=cell.name,
                advice="pass a method of the actor to step(), not a lambda",
            )
        self._stage_waiting()

    def _stage_waiting(self) -> None:
        """Add each waiting change to the open transaction, also those that are queued meanwhile."""
        while self._staged_count < len(self._waiting):
            change, run, saved = self._waiting[self._staged_count]
            try:
                change()
            except Exception as error:
                if run is None or self._on_unwritable is None:
                    raise
                # It would raise again in each later turn, and so hold up the other runs for ever.
                del self._waiting[self._staged_count]
                self._on_unwritable(run, error)
                if saved is not None:
                    saved.cancel()
            else:
                self._staged_count += 1

    def _request_next_turn(self) -> None:
        self._has_requested_turn = False
        if self._waiting:
            self._request_turn()

    # ---- as a `TurnRequest` ----

    def waits_for_readers(self) -> bool:
        return True

    def may_begin(self) -> bool:
        """Return whether the queued turn is still wanted, and could be saved."""
        self._pause = _LONGEST_PAUSE  # in case the turn does not take place; `reply` and `fail` set it anew
        return self._cell.is_sound and not self._is_stopped

    async def run(self, turn: Awaitable[Any]) -> None:
        """Await the queued turn. If it raises, the cell calls `fail`."""
        self.reply(0, await turn)

    def close(self) -> None:
        """End a turn, whatever has become of it. Ask for the next one if changes wait, after a pause if it failed."""
        self._is_on_fast_path = False
        if self._pause:
            self._cell.host.loop.call_later(self._pause, self._request_next_turn, context=Context())
        else:
            self._request_next_turn()

    # ---- as a `ReplyTarget` ----

    def reply(self, number: int, value: Any) -> None:
        """Learn that the turn was saved: forget its changes, and complete their futures."""
        written = self._waiting[: self._staged_count]
        del self._waiting[: self._staged_count]
        self._pause = 0.0
        self._backoff = None
        for _, _, saved in written:
            if saved is not None and not saved.done():
                saved.set_result(None)
        if self._is_on_fast_path:  # the cell calls `close` only for a queued turn
            self.close()

    def fail(self, number: int, error: BaseException) -> None:
        """Learn that the turn was not saved. Its changes stay queued, and are tried again after a growing pause."""
        cell = self._cell
        self._backoff = self._backoff or delays(_FIRST_PAUSE, _LONGEST_PAUSE)
        self._pause = next(self._backoff)
        if cell.is_sound and not self._is_stopped:
            cell.host.log.warning(
                "the steps of a run could not be saved, and it waits for that", actor=cell.name, error=str(error)
            )
        if self._is_on_fast_path:  # the cell calls `close` only for a queued turn
            self.close()

    def item(self, number: int, value: Any) -> None:
        """Do nothing: the turn does not stream."""

    def end(self, number: int) -> None:
        """Do nothing: the turn does not stream."""
