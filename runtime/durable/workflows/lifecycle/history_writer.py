"""Writes what runs have to record, in turns of its own that go ahead of the mailbox. One turn takes all that waits."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from contextvars import Context
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from ringcast.delays import delays

from .....actors.messages import HandlerOptions, Message
from ....activation.cell import NOT_NOW, SUSPENDED, UPKEEP
from ....activation.envelope import Envelope
from .item_turn import save_items_now

if TYPE_CHECKING:
    from ...turn.cell import TransactionalCell
    from ..history.run_table import RunTable, WorkflowRun

Change = Callable[[], object]
"""Adds something to the open transaction. After a failed write it is called again."""

_FIRST_PAUSE, _LONGEST_PAUSE = 0.05, 2.0


@lru_cache(256)
def _message(class_name: str) -> Message:
    """Return the message of a class's journals. Its argument is the journal."""

    async def take_turn(_actor: object, writer: HistoryWriter) -> None:
        await writer.take_turn()

    return Message(class_name, UPKEEP, take_turn, False, HandlerOptions(), False, True)


class HistoryWriter:
    """The unsaved changes of one activation's runs. It is the `TurnRequest` for them, and that turn's sink."""

    task = None

    def __init__(
        self, cell: TransactionalCell, table: RunTable, on_unwritable: Callable[[WorkflowRun, Exception], None]
    ) -> None:
        """Start with nothing to write. `on_unwritable` hears of a change that has raised, and was dropped."""
        self._table, self._on_unwritable = table, on_unwritable
        self._cell, self.peer = cell, cell.host.node_id
        self.envelope = Envelope(_message(cell.kind.name), (self,), sink=self)
        self._waiting: list[tuple[Change, WorkflowRun | None, asyncio.Future[None] | None]] = []
        self._staged = 0
        """How many of the waiting changes the running turn has taken."""
        self._is_requested = self._is_inline = self._is_ended = self._has_warned = False
        self._pauses: Iterator[float] | None = None
        self._pause = 0.0

    def add(self, change: Change, run: WorkflowRun | None, saved: asyncio.Future[None] | None = None) -> None:
        """Save a change of a run, or of all, in order, however long the store is away."""
        if not self._is_ended:
            self._waiting.append((change, run, saved))
            self._request()
        elif saved is not None:
            saved.cancel()

    def write(self, change: Change, run: WorkflowRun | None) -> asyncio.Future[None]:
        """Do the same, and return a future for the save. It is cancelled if the activation ends first."""
        saved: asyncio.Future[None] = self._cell.host.loop.create_future()
        self.add(change, run, saved)
        return saved

    def stop(self) -> None:
        """Drop what is not saved, because the activation ends."""
        self._is_ended = True
        for _, _, saved in self._waiting:
            if saved is not None:
                saved.cancel()

    def _request(self) -> None:
        cell = self._cell
        if not (self._is_requested or self._is_ended):
            self._is_requested, self._staged = True, 0
            if cell.task is None and cell.life.is_serving:  # the tasks that are ready now add their changes first
                cell.host.loop.call_soon(self._begin_inline, context=Context())
            else:
                cell.request_turn(self)

    def _begin_inline(self) -> None:
        if self._is_ended:
            return
        cell, self._is_inline = self._cell, True
        if (result := save_items_now(cell, self.envelope, self._table, self._stage)) is NOT_NOW:
            self._is_inline, self._staged = False, 0
            cell.request_turn(self)
        elif result is not SUSPENDED:
            self.reply(0, None)

    async def take_turn(self) -> None:
        """Add the waiting changes to the transaction of a queued turn."""
        cell = self._cell
        assert cell.transaction is not None
        if not self._has_warned and cell.transaction.before not in (None, cell.state.last_saved):
            self._has_warned = True
            what = "the state was changed outside a turn; if a step did that, the change may happen twice"
            cell.host.log.warning(what, actor=cell.name, advice="pass a method of the actor to step(), not a lambda")
        self._stage()

    def _stage(self) -> None:
        while self._staged < len(self._waiting):
            change, run, saved = self._waiting[self._staged]
            try:
                change()
            except Exception as error:  # it must not hold up the changes behind it
                if run is None:
                    raise
                del self._waiting[self._staged]
                self._on_unwritable(run, error)
                if saved is not None:
                    saved.cancel()
            else:
                self._staged += 1

    # ---- for the cell ----------------------------------------------------------------------------

    def may_begin(self) -> bool:
        """Return whether the turn is still wanted, and could be saved."""
        self._pause = _LONGEST_PAUSE
        return self._cell.is_sound and not self._is_ended

    async def run(self, turn: Awaitable[Any]) -> None:
        """Await the turn."""
        self.reply(0, await turn)

    def reply(self, number: int, value: Any) -> None:
        """Tell those whose changes the turn has saved."""
        done, self._waiting = self._waiting[: self._staged], self._waiting[self._staged :]
        self._pause = 0.0
        for _, _, saved in done:
            if saved is not None and not saved.done():
                saved.set_result(None)
        if self._is_inline:
            self.close()

    def fail(self, number: int, error: BaseException) -> None:
        """Note that the turn was not saved."""
        self._pauses = self._pauses or delays(_FIRST_PAUSE, _LONGEST_PAUSE)
        self._pause = next(self._pauses)
        if self._cell.is_sound and not self._is_ended:
            what = "the steps of a run could not be saved, and it waits for that"
            self._cell.host.log.warning(what, actor=self._cell.name, error=str(error))
        if self._is_inline:
            self.close()

    def close(self) -> None:
        """Ask for the next turn, if anything waits."""
        self._is_inline = False
        if self._pause:
            self._cell.host.loop.call_later(self._pause, self._go_on, context=Context())
        else:
            self._go_on()

    def _go_on(self) -> None:
        self._is_requested = False
        if self._waiting:
            self._request()

    def item(self, number: int, value: Any) -> None:
        """Do nothing: the turn does not stream."""

    def end(self, number: int) -> None:
        """Do nothing: the turn does not stream."""
