"""Restarts one actor on its node, for `ringcast restart`.

The restart is no failure: it does not count towards a supervisor's limit, and restarts no sibling. Waiting messages go
to the new activation.
"""

import asyncio

from ringcast.errors import RingcastError

from ...actors.actor import Actor
from ...actors.ref import display
from ..activation.cell import Cell
from ..durable.durable_cell import DurableCell
from ..reports.names import parse_actor
from ..reports.reports import Reports
from ..reports.rows import failure

WAIT = 1.0
"""Seconds that a request waits for the outcome; less than the command's default timeout."""
POLL = 0.02
OUTCOMES_KEPT = 100


class Restarts:
    """The latest restarts on one node, by the actor's name."""

    def __init__(self, reports: Reports) -> None:
        """Restart the actors of the node that `reports` describes."""
        self._reports = reports
        self._supervision = reports.supervision
        self._host = reports.host
        self._latest: dict[str, asyncio.Task[None]] = {}
        self._failures: dict[str, str] = {}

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

        oldest = list(self._latest)[:-OUTCOMES_KEPT]
        outdated = [other for other in oldest if self._latest[other].done()]
        for forgotten in [name, *outdated]:
            self._failures.pop(forgotten, None)
            task = self._latest.pop(forgotten, None)
            if task is not None:
                task.cancel()  # the new restart takes over

        self._latest[name] = self._host.background(self._restart(name, cell))
        if is_forced:
            self._host.loop.call_soon(self._cancel_turns, cell, cell.epoch)  # after the restart's first step

    async def outcome(self, name: str) -> dict[str, object]:
        """Wait a moment for a restart. Say whether it is ``done``, and give the ``failure`` if the actor is not up."""
        task = self._latest[name]
        await asyncio.wait([task], timeout=WAIT)

        is_done = task.done() and not task.cancelled()
        if is_done:
            task.result()  # raises its error, if it has one
        return {"done": is_done, "failure": self._failures.get(name)}

    async def _restart(self, name: str, old: Cell) -> None:
        was_always_on = old.is_always_on
        cell = await (self._keyed(old) if old.spawn_state is None else self._spawned(old))
        actor = None if cell is None else await _wait_until_started(cell)

        if cell is None or not cell.is_registered:
            self._failures[name] = "it has ended or moved meanwhile"
        elif actor is None:
            self._failures[name] = failure(cell)["why"]
        elif isinstance(cell, DurableCell) and was_always_on and not cell.is_always_on:
            # Stopping it has ended `keep_running`. The setting is stored, which needs a turn.
            await cell.maintenance.run(actor.context.keep_running)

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
