"""Deactivates keyed actors that have been idle for longer than their class's ``idle_after``."""

from __future__ import annotations

import asyncio
import contextlib
import contextvars
import math
from time import monotonic
from typing import TYPE_CHECKING

from .handler_tasks import tasks_by_cell

if TYPE_CHECKING:
    from .host import Host
    from .kinds import Kind

CHUNK = 5000
"""The number of cells that a sweep checks before it yields to the loop."""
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
            interval = MAX_INTERVAL
            self._rescheduled.clear()
            self.shortest_timeout = math.inf  # this pass may miss an actor that is activated during it
            for kind in list(self._host.kinds.by_name.values()):
                idle_after = kind.actor.options.idle_after if kind.is_here else None
                if idle_after is not None and kind.cells:
                    interval = min(interval, idle_after / SWEEPS_PER_TIMEOUT)
                    await self._sweep(kind, idle_after)
            if not self._rescheduled.is_set():
                self.shortest_timeout = SWEEPS_PER_TIMEOUT * interval
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(interval, MIN_INTERVAL)):
                    await self._rescheduled.wait()

    async def _sweep(self, kind: Kind, idle_after: float) -> None:
        """Retire the idle keyed actors of one class."""
        tasks = tasks_by_cell(self._host)
        for count, cell in enumerate(list(kind.cells.values()), start=1):
            has_expired = cell.last_used + idle_after < monotonic()
            if has_expired and cell.is_idle and cell.spawn_state is None and cell.retiring is None:
                self._host.retire_now(cell, "idle", tasks)
            if count % CHUNK == 0:
                await asyncio.sleep(0)
                tasks = tasks_by_cell(self._host)
