"""`RetryOffers`: offers a job that has failed twice on this node to other hosts, before its next attempt.

The ring gives all attempts of a job to the same node, and only a job that waits for a process moves. A machine on which
jobs fail at once always has a free process, so it would use up all their tries. Such a job is therefore *stranded* for
a moment, and moves like any waiting job. If no other host has room, the attempt is made here after all.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Sequence
from contextvars import Context
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from ...transport import rpc
from ...workers.jobs.job_line import PlaceInLine
from .handover import can_move, function_of
from .timing import DECLINES_PER_TAKER, RETRY_OFFER_MAX, STEP_TIMEOUT, better_hosts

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

    async def offer(self, cell: Cell, failed_on: Sequence[str], due: float | None) -> None:
        """Return when a job's next attempt is to be made here. A move ends its activation, which cancels this wait.

        Args:
            cell: The job's activation.
            failed_on: The node of each of its failed attempts.
            due: The Unix time for which this attempt was scheduled.
        """
        host = self._host
        job = (cell.actor_class.name, cell.key)
        takers = better_hosts(failed_on, host.node_id, self._other_hosts(cell))
        if not takers or (job, due) in self._offered or not can_move(cell):
            return
        self._offered.add((job, due))
        host.loop.call_later(2 * RETRY_OFFER_MAX, self._offered.discard, (job, due), context=Context())

        place = PlaceInLine(function_of(cell.actor_class).name, job, since=monotonic())
        await self._wait_for_taker(cell, place, takers)
        if place.has_left:  # Its move has begun, so it must not start here any more.
            await host.loop.create_future()  # The end of the activation cancels this.

    def _other_hosts(self, cell: Cell) -> list[str]:
        """Return the other nodes to which a job could move. Its placement has decided which nodes host it."""
        host = self._host
        if not host.pins.is_honoured:
            return []  # No job can move without a pin.
        hosts = host.classes.fittest(cell.actor_class, host.classes.hosts(cell.actor_class))
        return [node for node in hosts if node != host.node_id and self._calls.can_call(node, rpc.JOBS_WAIT)]

    async def _wait_for_taker(self, cell: Cell, place: PlaceInLine, takers: tuple[str, ...]) -> None:
        """Strand a job for as long as one of the takers seems to have room for it."""
        declines = 0

        def count_decline() -> None:
            nonlocal declines
            declines += 1

        def may_still_be_taken() -> bool:
            are_takers_gone = set(takers).isdisjoint(self._other_hosts(cell))
            return not are_takers_gone and declines < DECLINES_PER_TAKER * len(takers)

        with self._giver.stranding(place, on_declined=count_decline):
            self._giver.offer_to(place, takers)
            # A node with room asks for offers as soon as it hears that a job waits.
            await asyncio.sleep(self._giver.movable_from(place) + STEP_TIMEOUT - monotonic())
            was_offered = place.offered_until > -math.inf
            if not was_offered:
                return
            # A taker that has asked, and then declined the job, is usually starting a process, and will ask again.
            deadline = place.since + RETRY_OFFER_MAX
            while may_still_be_taken() and (seconds_left := deadline - monotonic()) > 0:
                await self._host.wait_for_view(min(seconds_left, STEP_TIMEOUT))
