"""`Context.create_task`: tasks whose exceptions fail their actor, like those of a told handler.

Like all tasks of an actor they are cancelled when the activation ends; `handler_tasks` does that. Only they keep it
from going idle. Any other may be a library's, such as that of a connection pool, and never end.
"""

import asyncio
from collections.abc import Coroutine
from contextvars import Context
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast._timing.clock import monotonic

from ....actors.turn import current_turn
from .handler_tasks import adopt

if TYPE_CHECKING:
    from ..cell import Cell


def create_supervised[T](cell: Cell, coroutine: Coroutine[Any, Any, T], name: str | None) -> asyncio.Task[T]:
    """Start a task that ends with the activation in `cell`, and fails the actor if it raises.

    Raises:
        TypeError: If it is not given a coroutine.
        RuntimeError: If the activation has ended, or the running code belongs to an earlier one in this cell.
    """
    if not asyncio.iscoroutine(coroutine):
        raise TypeError(f"context.create_task takes a coroutine, such as self._pump(), not {coroutine!r:.100}")
    turn = current_turn.get()
    if turn is not None and turn.cell is not cell:
        turn = None
    is_from_earlier_activation = turn is not None and turn.number < cell.first_turn
    # There is no actor yet during the turn of `__init__`.
    is_deactivated = cell.actor is None and cell.current is None
    if is_from_earlier_activation or not cell.is_registered or is_deactivated:
        coroutine.close()
        raise RuntimeError(
            f"context.create_task came too late: this activation of {cell.name} has ended. "
            "Call it from a handler or from on_start"
        )

    # Called from other code than the actor's own, the task must not inherit that code's turn.
    context = Context() if turn is None else None
    task = cell.host.loop.create_task(coroutine, name=name or getattr(coroutine, "__qualname__", None), context=context)
    adopt(cell, task)
    task.add_done_callback(partial(_on_task_done, cell, cell.first_turn), context=Context())
    return task


def has_supervised_task(cell: Cell) -> bool:
    """Return whether a task of `Context.create_task` is running in an activation."""
    adopted = cell.host.runners.handler_tasks.adopted
    return any(task in adopted for task in cell.tasks or ())


def _on_task_done(cell: Cell, first_turn: int, task: asyncio.Task[Any]) -> None:
    """Fail the actor if its task has raised. `first_turn` identifies the activation that has started the task."""
    cell.last_used = monotonic()  # Somebody may come for the task's result, so the idle time begins only now.
    error = None if task.cancelled() else task.exception()
    if error is None:
        return
    host = cell.host
    name = task.get_name()
    error.add_note(f"in the task {name} of {cell.name}")
    is_still_serving = cell.first_turn == first_turn and cell.is_registered and cell.life.is_serving
    if not is_still_serving:
        host.log.error("a task failed while its actor was ending", actor=cell.name, task=name, exc_info=error)
        return
    host.log.error("actor failed", actor=cell.name, task=name, exc_info=error)
    fail_after_turn(cell, error)


def fail_after_turn(cell: Cell, error: BaseException) -> None:
    """Fail an actor because of a task or a process that it owns. Its running turn has the stop timeout to finish."""
    host = cell.host
    fail_by_task(cell, error)
    if cell.current is not None or cell.side:  # the running turn may be waiting for the task, and never end
        host.loop.call_later(host.supervision.stop_timeout, _cancel_turns_if_stuck, cell, error)


def fail_by_task(cell: Cell, error: BaseException) -> None:
    """Fail an actor because one of its tasks has failed, and record that cause for a spawned actor's supervisor."""
    if cell.spawn_state is not None:
        cell.spawn_state.has_failed_task = True
    cell.fail(error)
    cell.host.supervision.return_if_on_trial(cell, error)


def _cancel_turns_if_stuck(cell: Cell, error: BaseException) -> None:
    """Cancel the turns of an actor that has still not recovered from `error`."""
    if cell.life.fault is error and cell.is_registered:
        cell.host.cancel_overdue_turns(cell)
