"""Restarts or stops one actor, for `ringcast restart` and `ringcast stop`.

A restart is no failure: it does not count towards a supervisor's limit, and restarts no sibling. Waiting messages go
to the new activation.
"""

import asyncio

from ringcast.errors import RingcastError

from ...actors.actor import Actor
from ...actors.ref import display, is_spawned
from ..activation.cell import Cell
from ..durable.durable_cell import DurableCell
from ..reports.names import parse_actor
from ..reports.reports import Reports
from ..reports.rows import failure
from .long_requests import Answer, LongRequests

POLL = 0.02


class Restarts:
    """The latest restarts on one node, by the actor's name."""

    def __init__(self, reports: Reports) -> None:
        """Restart the actors of the node that `reports` describes."""
        self._reports = reports
        self._supervision = reports.supervision
        self._host = reports.host
        self._requests = LongRequests(self._host)
        """Their tokens are the actors' names, so a new restart takes over from an unfinished one."""

    def begin(self, name: str, *, is_forced: bool) -> None:
        """Begin to restart the actor of this name. If `is_forced`, its running turns are cancelled at once.

        Raises:
            RingcastError: If the actor is not active on this node.
        """
        wanted, (key, *_) = parse_actor(name)
        actor_class = self._reports.actor_class(wanted)
        cell = actor_class.cells.get(key)
        if cell is None:
            raise RingcastError(
                f"{display(actor_class.name, key)} is not active on node {self._host.node_id} any more: "
                "it has stopped or moved; see `ringcast why`"
            )

        self._requests.start(name, lambda _: self._restart(cell))
        if is_forced:
            self._host.loop.call_soon(self._cancel_turns, cell, cell.epoch)  # after the restart's first step

    async def outcome(self, name: str) -> dict[str, object]:
        """Wait a moment for a restart. Say whether it is ``done``, and give the ``failure`` if the actor is not up."""
        answer = await self._requests.outcome(name)
        return {"done": not answer.get("is_pending"), "failure": answer.get("failure")}

    async def _restart(self, old: Cell) -> Answer:
        was_always_on = old.is_always_on
        cell = await (self._keyed(old) if old.spawn_state is None else self._spawned(old))
        actor = None if cell is None else await _wait_until_started(cell)

        if cell is None or not cell.is_registered:
            return {"failure": "it has ended or moved meanwhile"}
        if actor is None:
            return {"failure": failure(cell)["why"]}
        if isinstance(cell, DurableCell) and was_always_on and not cell.is_always_on:
            # Stopping it has ended `keep_running`. The setting is stored, which needs a turn.
            await cell.maintenance.run(actor.context.keep_running)
        return {}

    async def _keyed(self, cell: Cell) -> Cell | None:
        """Stop a keyed actor and activate it again. Return its new cell, if that is on this node."""
        host = self._host
        actor_class = cell.actor_class
        key = cell.key

        # A stop would end the subscriptions of an actor that has no row for them, and delete their cursors.
        must_keep_duty = cell.is_always_on and not actor_class.is_durable
        cell.retire("restarting" if must_keep_duty else "stopped")
        overdue = host.loop.call_later(self._supervision.stop_timeout, self._cancel_turns, cell, cell.epoch)
        while cell.is_registered:
            await host.wait_until_retired(cell)
        overdue.cancel()

        if not must_keep_duty:
            host.supervision.always_on.leave_to_row(cell)  # or it would stay stopped
        if (
            key not in actor_class.cells
            and not host.is_leaving
            and host.classes.owner_or_none(actor_class, key) == host.node_id
        ):
            host.activate(actor_class, key).start()  # so that `on_start` sets its timers and subscriptions up again
        return actor_class.cells.get(key)

    async def _spawned(self, cell: Cell) -> Cell | None:
        """Restart a spawned actor, which keeps its cell."""
        is_restarted = await self._supervision.restart_spawned(cell)
        return cell if is_restarted else None

    def _cancel_turns(self, cell: Cell, epoch: int) -> None:
        is_running = cell.current is not None or cell.side
        if is_running and cell.epoch == epoch and cell.life.is_ending and not cell.is_saving:
            self._host.cancel_overdue_turns(cell)


async def _wait_until_started(cell: Cell) -> Actor | None:
    """Return the actor once its `on_start` has finished, or None if that fails or the cell is removed."""
    not_before = cell.life.not_before
    on_start = cell.actor_class.hooks["on_start"]
    while cell.is_registered and cell.life.not_before == not_before:  # a failure sets the next start's time
        is_starting = cell.current is not None and cell.current.message is on_start
        if cell.actor is not None and not is_starting:
            return cell.actor
        await asyncio.sleep(POLL)
    return None


async def stop_actor(reports: Reports, name: str, *, is_forced: bool) -> None:
    """Stop the actor of this full name as `Node.stop` does, and wait until it has ended.

    Any member can do that. If `is_forced`, and this is the actor's own node, its turns are cancelled.
    """
    class_name, (key, *_) = parse_actor(name)
    supervision = reports.supervision
    # This node may never have heard of the class of an actor that waits for a node.
    actor_class = reports.host.classes.by_name.get(class_name)
    cell = None if actor_class is None else actor_class.cells.get(key)
    forcing = reports.host.background(_force_stop(cell)) if is_forced and cell is not None else None
    try:
        if is_spawned(key):
            await supervision.stop(supervision.spawner.make_untyped_ref(class_name, key))
        else:
            await supervision.stopper.deactivate(reports.actor_class(class_name).name, key)
    finally:
        if forcing is not None:
            forcing.cancel()


async def _force_stop(cell: Cell) -> None:
    """Cancel an actor's turns once the stop has reached it. Before that, it would begin its next message."""
    while not cell.life.is_ending or cell.is_saving:  # noqa: ASYNC110  the cell has no event for this
        await asyncio.sleep(POLL)
    cell.host.cancel_overdue_turns(cell)
