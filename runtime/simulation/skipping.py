"""Moves the wall clock of a simulation on by days, and stops wherever something falls due.

Only the wall clock that applications read moves, `time.time`. The real clocks of `ringcast._timing.clock` do not, so no
node sees a step, and leases, certificates and the loops' timers go on as before.

At each stop the simulation runs until the nodes have done what fell due. Work that never ends is waited for less each
time, and what keeps failing is tried ever more rarely, so that neither makes a skip slow.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Iterator
from typing import TYPE_CHECKING

from ringcast.errors import StoreError

from ..activation.context.timers import CellTimer
from ..durable.durable_cell import DurableCell
from .machine import ProcessGone

if TYPE_CHECKING:
    from .simulation import SimulatedNode, Simulation

TURNS_TIMEOUT, BACKGROUND_TIMEOUT = 30.0, 1.0
"""Virtual seconds that the first stop waits for turns and takeovers, and for calls of background handlers."""

GLANCE = 0.002
"""Virtual seconds in which a node notices that the clock has moved, and begins what is due."""

_PAST = 1e-4
"""Seconds by which a stop lies behind its due time, against rounding."""


class Skip:
    """One move of the wall clock."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self._wait_limits = {self._has_turns: TURNS_TIMEOUT, self._has_background: BACKGROUND_TIMEOUT}
        self._stride = 0.0
        """The least seconds until the next stop that only serves a retry."""

    async def run(self, seconds: float) -> None:
        """Move the wall clock of every machine on by at least `seconds`, including the virtual time that this takes."""
        world = self._sim.world
        slowest = min([1.0, *(machine.clock.rate for machine in self._sim.machines.values())])
        end = world.skipped + world.now * slowest + seconds
        await self._rest()
        while (left := end - world.skipped - world.now * slowest) > 0:
            world.skipped += min(await self._next_stop(), left) + _PAST
            for node in self._nodes():
                node.process.app.call_soon_threadsafe(node._host.wall_clock.announce)
            await self._rest()

    def _nodes(self) -> list[SimulatedNode]:
        return [node for node in self._sim._nodes.values() if not node.process.is_paused]

    def _wall_time(self, node: SimulatedNode) -> float:
        clock = node.process.machine.clock
        world = self._sim.world
        return clock.wall + world.now * clock.rate + world.skipped

    async def _next_stop(self) -> float:
        """Return the seconds until something falls due by the wall clock of some node."""
        planned = retry = math.inf
        for node in self._nodes():
            wall_time = self._wall_time(node)
            due_times = [await _next_row(node, wall_time), *_due_times_in_memory(node)]
            planned = min([planned, *(due - wall_time for due in due_times if due > wall_time)])
            retry = min(retry, node._parts.durable.alarms.earliest - wall_time)
        if planned <= max(retry, self._stride) + GLANCE:
            self._stride *= retry < planned - GLANCE
            return planned
        self._stride = max(retry, self._stride, GLANCE) * 1.5
        return self._stride / 1.5

    async def _rest(self) -> None:
        """Let virtual time pass until the nodes are quiet. It does not count against the simulation's limit."""
        world = self._sim.world
        begun = world.now
        await self._sleep(GLANCE)
        while waits := [
            is_busy for is_busy, most in self._wait_limits.items() if world.now - begun < most and is_busy()
        ]:
            await self._sleep(min(max(world.now - begun, GLANCE) / 2, *map(self._wait_limits.__getitem__, waits)))
        for is_busy in self._wait_limits:
            if world.now - begun >= self._wait_limits[is_busy] and is_busy():
                self._wait_limits[is_busy] *= 0.7

    async def _sleep(self, seconds: float) -> None:
        self._sim.world.limit += seconds
        await asyncio.sleep(seconds)

    def _has_turns(self) -> bool:
        """Return whether a turn, a sent message or a takeover is under way."""
        nodes = self._nodes()
        ids = {node.id for node in nodes}
        return any(
            not self._sim.lease_left(node.process.machine.name)
            or not ids.issuperset(node._host.members)
            or node._parts.durable.alarms.earliest <= self._wall_time(node)
            or node._parts.durable.runs.run_queues.is_busy
            or any(
                cell.task is not None or cell.queue or (isinstance(cell, DurableCell) and _has_mail(cell))
                for cell in node._host.walk()
            )
            for node in nodes
        )

    def _has_background(self) -> bool:
        return any(
            cell.has_background() or (isinstance(cell, DurableCell) and _has_running_job(cell))
            for node in self._nodes()
            for cell in node._host.walk()
        )


def _has_running_job(cell: DurableCell) -> bool:
    """Return whether a job has a slot. While it waits for its worker process, no call of the actor shows that."""
    return cell.runs is not None and any(run.is_job and run.status == "running" for run in cell.runs.table)


def _has_mail(cell: DurableCell) -> bool:
    is_enqueuing = cell.runs is not None and cell.runs.slots.is_enqueuing
    return is_enqueuing or (cell.items is not None and cell.items.has_work)


async def _next_row(node: SimulatedNode, wall_time: float) -> float:
    """Return the first `due` in a node's store that lies behind `wall_time`."""
    store = node._parts.store
    if store.store_id is None or store._made is None:
        return math.inf
    try:
        rows = await node.process.spawn(store._made.due(1e13, (math.nextafter(wall_time, math.inf), ""), 1))
    except (StoreError, ProcessGone):
        return math.inf
    return rows[0][0] if rows else math.inf


def _due_times_in_memory(node: SimulatedNode) -> Iterator[float]:
    """Yield the next due times of the active actors. A row has only its first, and that of a spawned actor has none."""
    for cell in node._host.walk():
        if isinstance(cell, DurableCell):
            yield cell.reminders.known.unfired.earliest()
            yield from () if cell.runs is None else cell.runs.wakeups.deadlines()
        yield from (timer.next_cron_time for timer in cell.timers or () if isinstance(timer, CellTimer))
