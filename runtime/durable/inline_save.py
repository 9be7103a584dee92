"""Saves an inline turn of a durable actor by callback, without waking a task.

The turn's runner stays parked and reserved. If the write commits, the reply is sent and the runner is freed. If the
write fails, its outcome is unknown, or the turn is cancelled, the runner wakes and handles that as for any other turn.
"""

from __future__ import annotations

import asyncio
from collections.abc import Generator
from functools import partial
from typing import TYPE_CHECKING, Any

from ..activation.cell import SUSPENDED
from ..stores import Outcome, Write, Written

if TYPE_CHECKING:
    from ..activation.runner import Job, Runner
    from .durable_cell import DurableCell

__all__ = ["InlineSave", "Raised"]


class InlineSave:
    """One pending save: a callback for the store, and an awaitable for the runner if it is woken."""

    __slots__ = ("_answer", "_cell", "_is_begun", "_runner", "_state", "_value", "_write")

    def __init__(self, cell: DurableCell, runner: Runner, write: Write, state: bytes) -> None:
        """Reserve the runner, which holds the handler's result, until the write completes."""
        self._cell = cell
        self._runner = runner
        self._write = write
        self._state = state
        self._answer: asyncio.Future[Written] | None = None
        """The write's result, which the runner awaits once it is woken."""
        self._is_begun = False
        """Whether `run_now` has returned."""
        self._value: Any = SUSPENDED
        runner.kept_for = self

    def inline_result(self) -> Any:
        """Return the result for `run_now`: the handler's value if already saved, otherwise `SUSPENDED`."""
        self._is_begun = True
        return self._value

    def __call__(self, written: Written | None, error: Exception | None, /) -> None:
        """Handle the store's result of the write."""
        cell, runner = self._cell, self._runner
        if self._answer is not None or cell.host.runners.is_closed:
            return  # the turn was cancelled; the next activation finds out whether the write was applied
        runner.kept_for = None
        transaction = cell.transaction
        assert transaction is not None, "the turn lasts until it is saved"
        assert cell.current is not None, "the saved turn is the running turn"
        if written is not None and written.outcome is Outcome.COMMITTED and not transaction.has_effects:
            sink, number = cell.current[3], cell.current[4]
            cell.saved(self._write, self._state)
            value = cell.finish_inline(runner)
            if not self._is_begun:
                self._value = value
            elif sink is not None:
                sink.reply(number, value)
            return
        self._answer = answer = cell.host.loop.create_future()
        if error is not None:
            answer.set_exception(error)
        else:
            answer.set_result(written)
        runner.give(partial(cell._drain, self))

    def cancelled(self) -> Job:
        """See `KeepsRunner`."""
        self._answer = self._cell.host.loop.create_future()
        return partial(self._cell._drain, self)

    def __await__(self) -> Generator[Any, Any, Any]:
        """Wait for the save; return the handler's value."""
        assert self._answer is not None, "the runner was woken"
        yield from self._cell.finish_save(self._write, self._state, self._answer).__await__()
        value, self._runner.value = self._runner.value, None
        return value


class Raised:
    """An awaitable that re-raises, in the runner, the exception of an inline turn."""

    __slots__ = ("_error",)

    def __init__(self, error: BaseException) -> None:
        """Wrap the handler's exception."""
        self._error = error

    def __await__(self) -> Generator[Any, Any, Any]:
        """Raise the handler's exception."""
        raise self._error
        yield
