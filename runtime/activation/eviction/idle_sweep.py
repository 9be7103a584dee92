"""Deactivates keyed actors that have been idle for longer than their class's ``idle_after``.

A built-in actor whose data is only in memory has the property ``__holds_data__``, and stays while that is true.
"""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import math
from functools import partial
from typing import TYPE_CHECKING

from ringcast.clock import monotonic

from ...flow.slices import CHECK, Job, run_to_end

if TYPE_CHECKING:
    from ..cell import Cell
    from ..host import Host
    from ..placement.hosted_classes import HostedClass

CHECKS_PER_SECOND = 200_000
"""Maximum cells checked per second. With very many actors, sweeps run less often."""
SWEEPS_PER_TIMEOUT = 4
"""The number of sweeps within the shortest ``idle_after`` of the active classes."""
MIN_INTERVAL, MAX_INTERVAL = 0.02, 30.0
"""Bounds on the seconds between two sweeps."""


class IdleSweep:
    """The periodic scan of one host's cells."""

    def __init__(self, host: Host) -> None:
        """Create a sweep that starts with the first call of `reschedule`."""
        self.task: asyncio.Task[None] | None = None
        self.shortest_timeout = math.inf
        """The shortest ``idle_after`` for which the current schedule is frequent enough."""
        self._host = host
        self._rescheduled = asyncio.Event()

    def reschedule(self, idle_after: float) -> None:
        """Sweep now and recompute the interval, for a new actor whose timeout is below `shortest_timeout`."""
        self.shortest_timeout = idle_after
        self._rescheduled.set()
        if self.task is None:
            self.task = self._host.loop.create_task(self._run(), context=contextvars.Context())

    async def _run(self) -> None:
        while True:
            self._rescheduled.clear()
            timeouts = {
                kind: idle_after
                for kind in self._host.kinds.by_name.values()
                if kind.cells and (idle_after := kind.actor.options.idle_after) is not None
            }
            self.shortest_timeout = min([SWEEPS_PER_TIMEOUT * MAX_INTERVAL, *timeouts.values()])
            await run_to_end(self._sweep(timeouts))
            rest = max(MIN_INTERVAL, sum(len(kind.cells) for kind in timeouts) / CHECKS_PER_SECOND)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(self.shortest_timeout / SWEEPS_PER_TIMEOUT, rest)):
                    await self._rescheduled.wait()

    def _sweep(self, timeouts: dict[HostedClass, float]) -> Job:
        for kind, idle_after in timeouts.items():
            has_expired = partial(_is_idle_since, monotonic() - idle_after)
            yield from self._host.retire_each(kind.pages.walk(), "idle", has_expired)
            yield CHECK


def _is_idle_since(time: float, cell: Cell) -> bool:
    is_idle = cell.last_used < time and cell.is_idle and cell.spawn_state is None and not cell.life.is_ending
    is_idle = is_idle and not cell.is_always_on
    return is_idle and not (cell.kind.traits.may_hold_data and getattr(cell.actor, "__holds_data__", False))
