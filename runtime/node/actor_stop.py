"""Stops one actor as `Node.stop` does, for `ringcast stop`. Any member can, but only the actor's own can force it."""

import asyncio

from ...actors.ref import is_spawned
from ..activation.cell import Cell
from ..reports.names import parse_actor
from ..reports.reports import Reports

POLL = 0.02


async def stop_actor(reports: Reports, name: str, *, is_forced: bool) -> None:
    """Stop the actor of this full name, and wait until it has ended. If `is_forced`, its turns are cancelled."""
    class_name, (key, *_) = parse_actor(name)
    supervision = reports.supervision
    # This node may never have heard of the class of an actor that waits for a node.
    actor_class = reports.host.classes.by_name.get(class_name)
    cell = None if actor_class is None else actor_class.cells.get(key)
    forcing = reports.host.background(_cancel_turns(cell)) if is_forced and cell is not None else None
    try:
        if is_spawned(key):
            await supervision.stop(supervision.spawner.make_untyped_ref(class_name, key))
        else:
            await supervision.stopper.deactivate(reports.actor_class(class_name).name, key)
    finally:
        if forcing is not None:
            forcing.cancel()


async def _cancel_turns(cell: Cell) -> None:
    """Cancel an actor's turns once the stop has reached it. Before that, it would begin its next message."""
    while not cell.life.is_ending or cell.is_saving:  # noqa: ASYNC110  the cell has no event for this
        await asyncio.sleep(POLL)
    cell.host.cancel_overdue_turns(cell)
