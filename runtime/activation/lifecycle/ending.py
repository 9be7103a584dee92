"""Ends an activation that has failed or must stop, in its cell's task. `life` decides, and this carries it out.

The order is always the same: background calls, timers, children, `on_stop`, tasks, and what the activation holds.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic

from ....actors.actor import Actor
from ....actors.turn import Turn, current_turn
from ...flow.slices import BUDGET, TASK, TASKS_PER_SLICE, Job, run_to_end
from ..messages.call_errors import stopped
from ..messages.envelope import Envelope
from ..messages.idempotency import forget_replies
from ..tasks.handler_tasks import cancel_tasks
from ..turns.side_turns import SideTurns
from .life import FENCED, NextAction

if TYPE_CHECKING:
    from ..cell import Cell

ENDING = 5.0
"""Seconds for which an ending activation waits for the calls and tasks that it has cancelled."""

FEW_WAITING = 100
"""The most messages of an ended activation that fail in one loop iteration."""


async def recover(cell: Cell) -> None:
    """End a failed activation. A keyed actor restarts after a backoff, a spawned one as its supervisor decides."""
    host, life = cell.host, cell.life
    await _end_background(cell)
    fault = life.fault
    why = f"{type(fault).__name__}: {fault}" if life.is_spawned else ""
    life.recovering()
    await _deactivate(cell, "failed")
    cell.kind.failures += 1
    has_moved = not life.is_spawned and host.kinds.owner_or_none(cell.kind, cell.key) != host.node_id
    strategy = cell.kind.actor.options.supervision
    if life.recovered(monotonic(), strategy, host.rng, has_moved=has_moved) is NextAction.REPORT:
        host.lifecycle.report_down(cell, "failed", why, fault)


async def stop(cell: Cell) -> None:
    """End an activation whose exclusive turns are over, after its `Context.turn` blocks and background calls."""
    for _ in range(len(cell.requests or ())):  # only those that wait now: more may follow for ever
        await cell.run_requested_turn()
    await _end_background(cell)
    await finish(cell)


async def finish(cell: Cell) -> None:
    """End an activation that runs no call. Remove its cell, unless a supervisor may restart the actor there."""
    host, life = cell.host, cell.life
    await _deactivate(cell, life.reason or "stopped")
    reason = life.reason or "stopped"  # a permanent stop may have been requested meanwhile
    if life.stopped() is NextAction.REMOVE:
        await _remove(cell, reason)
        return
    cell.task = None
    host.lifecycle.report_down(cell, "halted" if reason == "restarting" else reason, reason)
    if cell.task is None and cell.queue:  # otherwise an actor that is down needs no task
        cell.start()


def is_final(cell: Cell, reason: str) -> bool:
    """Return whether an activation that ends for this reason has no successor on any node."""
    return cell.spawn_state is not None and not (reason in ("leaving", FENCED) and cell.spawn_state.outlives_its_node)


async def _end_background(cell: Cell) -> None:
    """Cancel and await the background calls. They end before `on_stop`, because they may still take turns."""
    if cell.has_background() and (seconds := cell.finishing_seconds()):
        await _outlast(cell, lambda: bool(cell.finishing_seconds()), seconds)
    if cell.has_background():
        await run_to_end(_cancel_side_turns(cell, is_all=False))
        await _outlast(cell, cell.has_background)


async def _deactivate(cell: Cell, reason: str) -> None:
    """Stop children, run `on_stop`, and cancel timers and tasks. The cell stays registered."""
    cell.life.deactivating(is_done=False)
    try:
        cell.cancel_timers()
        await cell.host.lifecycle.close(cell, reason)
        await _run_on_stop(cell, reason)
        await _end_tasks(cell)
        await cell.save_leftovers()
    finally:
        cell.life.deactivating(is_done=True)
    cell.actor = None
    forget_replies(cell.remembered)


async def _run_on_stop(cell: Cell, reason: str) -> None:
    """Run the actor's `on_stop`, in the task that ran its `on_start`."""
    host, actor = cell.host, cell.actor
    if actor is None or type(actor).on_stop is Actor.on_stop:
        return
    cell.number += 1
    current_turn.set(Turn(cell, cell.number, Envelope(cell.kind.hooks["on_stop"])))
    hook = partial(cell.run_on_stop, actor, reason)
    try:
        async with asyncio.timeout(host.lifecycle.stop_timeout_of(cell)):
            await (hook() if cell.lifespan is None else cell.lifespan.run(hook))
    except (Exception, SystemExit, BaseExceptionGroup) as error:
        host.log.error("on_stop failed", actor=cell.name, reason=reason, exc_info=error)
    except asyncio.CancelledError:
        if host.runners.is_closed or not cell.is_registered or (task := asyncio.current_task()) is None:
            raise
        task.uncancel()  # the cell must still be removed, or its partition would never drain
        host.log.warning("on_stop was cancelled", actor=cell.name, reason=reason)


async def _end_tasks(cell: Cell) -> None:
    """Cancel and await the side turns and the tasks that handlers started, then exit what the activation holds."""
    if cell.side:
        await run_to_end(_cancel_side_turns(cell, is_all=True))
    running = set(cancel_tasks(cell))

    def ended(task: asyncio.Task[Any]) -> None:
        running.discard(task)
        if not running:
            cell.wake()

    for task in running:
        task.add_done_callback(ended)
    await _outlast(cell, lambda: bool(running or cell.side))
    for task in (*(cell.tasks or ()), *(task for _, task, _, _ in cell.side_turns)):
        task.cancel()  # it was started by a cancelled task, or has outlived its cancellation
    if cell.lifespan is not None:
        await cell.lifespan.close()


def _cancel_side_turns(cell: Cell, *, is_all: bool) -> Job:
    side = cell.side or SideTurns()
    for turn, (envelope, *_) in list(side.items()):
        if is_all or envelope.message.options.background:
            side.cancel(turn)
        yield TASK


async def _outlast(cell: Cell, is_running: Callable[[], bool], seconds: float = ENDING) -> None:
    """Wait for code that is about to end, at most `seconds`, and give it the turns that it asks for."""
    end = monotonic() + seconds
    while (cell.requests or is_running()) and (left := end - monotonic()) > 0:
        try:
            await (cell.run_requested_turn() if cell.requests else cell.sleep(left))
        except asyncio.CancelledError:
            if cell.host.runners.is_closed or (task := asyncio.current_task()) is None:
                raise
            task.uncancel()  # the node is in a hurry, but the normal shutdown still runs
            return


async def _remove(cell: Cell, reason: str) -> None:
    host = cell.host
    await host.lifecycle.close(
        cell, reason if cell.life.is_ending_permanently else "stopped"
    )  # children kept for a restart
    if cell.waiting > FEW_WAITING and is_final(cell, reason):
        with contextlib.suppress(asyncio.CancelledError):  # the node must stop: `Host.remove` does the rest
            await run_to_end(_refuse_in_slices(cell))
    cell.task = None
    if cell.life.is_fenced:
        return  # fencing has already removed the cell
    host.remove(cell, reason)
    if cell.spawn_state is not None:
        host.lifecycle.released(cell, reason)


def _refuse_in_slices(cell: Cell) -> Job:
    for _ in range(cell.waiting // TASKS_PER_SLICE):
        cell.refuse_waiting(partial(stopped, cell), TASKS_PER_SLICE)
        yield BUDGET
