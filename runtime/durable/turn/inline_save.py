"""Saves an inline turn of a durable actor by callback, without a task.

The turn's runner is free as soon as the handler returns, so one runner serves any number of actors that save at once.
If the write fails, its outcome is unknown, or the turn is cancelled, a runner handles that as for any other turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from ....actors.turn import set_turn
from ...activation.cell import SUSPENDED
from ...activation.tracer import NO_SPAN
from ...stores import Outcome, Write, Written
from ...stores.interfaces import Told, complete_future

if TYPE_CHECKING:
    from .transaction import Transaction

_COMMITTED = Outcome.COMMITTED  # looking up a member of an enum is slow


class InlineSave:
    """One pending save, and the store's callback for it. It stands in for the cell's task, so the cell stays busy."""

    __slots__ = (
        "_ended",
        "_has_runner",
        "_is_begun",
        "_is_cancelled",
        "_is_saved",
        "_packed",
        "_span",
        "_transaction",
        "_value",
        "_write",
    )

    def __init__(self, transaction: Transaction, value: Any, write: Write, packed: bytes) -> None:
        """Hold the handler's result `value` until the write of the encoded state `packed` has committed."""
        host = transaction.cell.host
        self._transaction = transaction
        self._ended = None if host.instrument is None else host.instrument.save_began()
        self._span = None if host.tracer is None else host.tracer.step("save", transaction.cell)
        self._value = value
        self._write = write
        self._packed = packed
        self._is_saved = self._is_cancelled = self._has_runner = False
        self._is_begun = False
        """Whether `start` has returned."""

    def start(self, begin: Callable[[Write, Told[Written]], None]) -> Any:
        """Hand the write to the store. Return the handler's value if it is saved at once, otherwise `SUSPENDED`."""
        cell = self._transaction.cell
        cell.task = self  # type: ignore[assignment]  # code outside a turn only compares or cancels its task
        cell.is_saving = True
        cell.store.saves.pending += 1
        begin(self._write, self)
        self._is_begun = True
        return self._value if self._is_saved else SUSPENDED

    def __call__(self, written: Written | None, error: Exception | None, /) -> None:
        """Handle the store's result of the write."""
        transaction = self._transaction
        cell, envelope = transaction.cell, transaction.turn.envelope
        cell.store.saves.ended()
        if self._ended is not None:
            self._ended()
        if self._is_cancelled or cell.host.runners.is_closed:
            if self._span is not None and not self._has_runner:
                self._span.end(error)
            return  # the next activation finds out whether the write was applied
        if written is None or written.outcome is not _COMMITTED or transaction.effects:
            self._start_runner(written, error)
            return
        self._is_saved, cell.is_saving = True, False
        if self._span is not None:
            self._span.end()
        transaction.committed(self._write, self._packed)
        cell.store.saved()
        transaction.end_inline()
        if self._is_begun and (sink := envelope.sink) is not None:
            sink.reply(envelope.number, self._value)

    def cancel(self) -> None:
        """Cancel the turn, like `asyncio.Task.cancel`."""
        self._is_cancelled = True
        if not (self._has_runner or self._transaction.cell.host.runners.is_closed):
            self._start_runner(None, None)

    def _start_runner(self, written: Written | None, error: Exception | None) -> None:
        """Let a runner finish the turn, given the result of the write's first attempt."""
        transaction, cell = self._transaction, self._transaction.cell

        async def finish() -> Any:
            task = cell.task = asyncio.current_task()
            assert task is not None
            set_turn(transaction.turn)
            first: asyncio.Future[Written] = cell.host.loop.create_future()
            if self._is_cancelled:
                task.cancel()
            else:
                complete_future(first, written, error)
            with self._span or NO_SPAN:
                await transaction.commit(self._write, self._packed, first)
            return self._value

        self._has_runner = True
        cell.host.runners.start(lambda: cell.drain(finish()))
