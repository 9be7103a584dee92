"""`RetryOffers`: lets a job that has failed on this node wait for another host, before its next attempt.

The ring gives all attempts of a job to the same node, and only a job that waits for a process moves. A machine on which
jobs fail at once always has a free process, so it would use up all their tries. Such a job is therefore *stranded*, and
moves like any waiting job. It waits for as long as there is a host on which it has not failed, and which could take it.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from contextvars import Context
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from ...transport import rpc
from ...workers.device_room import ROOM_INTERVAL, nodes_without_room
from ...workers.jobs.device_line import wish_of_jobs
from ...workers.jobs.job_line import PlaceInLine, device_of
from .handover import can_move, function_of
from .timing import DECLINES_PER_TAKER, RETURN_WITHIN, STEP_TIMEOUT, better_hosts

if TYPE_CHECKING:
    from ....discovery.partitions.pins import Key
    from ...activation.cell import Cell
    from ...activation.host import Host
    from ...routing.node_calls import NodeCalls
    from .giver import JobGiver


class RetryOffers:
    """One node's offers of the jobs that keep failing on it."""

    def __init__(self, host: Host, calls: NodeCalls, giver: JobGiver) -> None:
        self._host = host
        self._calls = calls
        self._giver = giver
        self._offered: set[tuple[Key, float | None]] = set()
        """The recently offered attempts, each as its job and its time. One that comes back is not offered again.

        It would otherwise travel for ever if the taker hands it back, as when that node's code lacks its task.
        """

    async def offer(
        self, cell: Cell, failed_on: Sequence[str], due: float | None, on_no_device: Callable[[], None]
    ) -> None:
        """Return when a job's next attempt is to be made here. A move ends its activation, which cancels this wait.

        Args:
            cell: The job's activation.
            failed_on: The node of each of its failed attempts.
            due: The Unix time for which this attempt was scheduled.
            on_no_device: Called if the job needs a device, and waits for that of another host.
        """
        job = (cell.actor_class.name, cell.key)
        if (job, due) in self._offered or not self._takers(cell, failed_on):
            return
        need = device_of(cell.actor_class)
        if need is not None:
            on_no_device()
        place = PlaceInLine(function_of(cell.actor_class).name, job, since=monotonic(), need=need)
        try:
            await self._wait_for_taker(cell, place, failed_on)
        finally:
            if place.has_left:
                self._offered.add((job, due))
                self._host.loop.call_later(RETURN_WITHIN, self._offered.discard, (job, due), context=Context())
        if place.has_left:  # Its move has begun, so it must not start here any more.
            await self._host.loop.create_future()  # The end of the activation cancels this.

    def _takers(self, cell: Cell, failed_on: Sequence[str]) -> tuple[str, ...]:
        """Return the hosts that are a better place for a job's next attempt than this node."""
        is_last_try = len(failed_on) + 1 >= function_of(cell.actor_class)._policy.tries
        may_repeat_here = not is_last_try and device_of(cell.actor_class) is None
        others = self._other_hosts(cell) if can_move(cell) else []
        return better_hosts(failed_on, self._host.node_id, others, may_repeat_here=may_repeat_here)

    def _other_hosts(self, cell: Cell) -> list[str]:
        """Return the other nodes to which a job could move. Its placement has decided which nodes host it."""
        host = self._host
        if not host.pins.is_honoured:
            return []  # No job can move without a pin.
        hosts = host.classes.fittest(cell.actor_class, host.classes.hosts(cell.actor_class))
        return [node for node in hosts if node != host.node_id and self._calls.can_call(node, rpc.JOBS_WAIT)]

    async def _wait_for_taker(self, cell: Cell, place: PlaceInLine, failed_on: Sequence[str]) -> None:
        """Strand a job until it moves, or no host is worth waiting for."""
        declines = 0

        def count_decline() -> None:
            nonlocal declines
            declines += 1

        with self._giver.stranding(place, on_declined=count_decline):
            self._giver.offer_to(place, self._takers(cell, failed_on))
            # A node with room asks for offers as soon as it hears that a job waits.
            await asyncio.sleep(self._giver.movable_from(place) + STEP_TIMEOUT - monotonic())
            while not place.has_left:
                untried = [node for node in self._takers(cell, failed_on) if node not in failed_on]
                if place.need is not None:
                    who = wish_of_jobs(place.function, place.need).who
                    full = await nodes_without_room(self._host, self._calls, untried, who, place.need)
                    untried = [node for node in untried if node not in full]
                elif declines >= DECLINES_PER_TAKER * len(untried):
                    return
                if not untried:
                    return
                self._giver.offer_to(place, tuple(untried))
                await self._host.wait_for_view(ROOM_INTERVAL)
