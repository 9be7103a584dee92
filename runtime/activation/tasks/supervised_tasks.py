"""`Context.create_task`: tasks whose exceptions fail their actor. `handler_tasks` ends them with the activation."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar

from ....actors.turn import current_turn
from .handler_tasks import adopt

if TYPE_CHECKING:
    from ..cell import Cell

T = TypeVar("T")


def create_supervised(cell: Cell, coroutine: Coroutine[Any, Any, T], name: str | None) -> asyncio.Task[T]:
    """Start a task of the activation in `cell`; see `Context.create_task`."""
    if not asyncio.iscoroutine(coroutine):
        raise TypeError(f"context.create_task takes a coroutine, such as self._pump(), not {coroutine!r:.100}")
    turn = current_turn.get()
    is_own = turn is not None and turn.cell is cell
    is_stale = turn is not None and is_own and turn.number < cell.first_turn
    if is_stale or not cell.is_registered or (cell.actor is None and cell.current is None):
        coroutine.close()
        raise RuntimeError(f"context.create_task came too late: this activation of {cell.name} has ended")
    name = name or getattr(coroutine, "__qualname__", None)
    task = cell.host.loop.create_task(coroutine, name=name, context=None if is_own else Context())
    adopt(cell, task)
    task.add_done_callback(partial(_ended, cell, cell.first_turn), context=Context())
    return task


def _ended(cell: Cell, activation: int, task: asyncio.Task[Any]) -> None:
    if task.cancelled() or (error := task.exception()) is None:
        return
    host, name = cell.host, task.get_name()
    error.add_note(f"in the task {name} of {cell.name}")
    if not (cell.first_turn == activation and cell.is_registered and cell.life.is_serving):
        host.log.error("a task failed while its actor was ending", actor=cell.name, task=name, exc_info=error)
        return
    host.log.error("actor failed", actor=cell.name, task=name, exc_info=error)
    fail_by_task(cell, error)
    if cell.current is not None or cell.side:  # the running turn may be waiting for the task
        host.loop.call_later(host.lifecycle.stop_timeout, _hurry, cell, error)


def fail_by_task(cell: Cell, error: BaseException) -> None:
    """Fail an actor because one of its tasks has failed."""
    if cell.spawn_state is not None:
        cell.spawn_state.has_failed_task = True
    cell.fail(error)


def _hurry(cell: Cell, error: BaseException) -> None:
    if cell.life.fault is error and cell.is_registered:
        cell.host.cancel_overdue_turns(cell)
