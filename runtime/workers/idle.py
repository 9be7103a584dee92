"""`IdleWorkers`: workers that wait to be used again."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, KeysView

IDLE_SECONDS = 60.0
"""How long an idle worker is kept."""


class IdleWorkers[W]:
    """Keeps workers until they are taken, or have been idle for `IDLE_SECONDS`."""

    def __init__(self, end: Callable[[W], None]) -> None:
        """Call `end` with each worker that is retired."""
        self._end = end
        self._timers: dict[W, asyncio.TimerHandle] = {}
        self.workers: KeysView[W] = self._timers.keys()
        """The most recently used comes last."""

    def add(self, worker: W) -> None:
        """Keep a worker."""
        self._timers[worker] = asyncio.get_running_loop().call_later(IDLE_SECONDS, self.retire, worker)

    def take(self, suits: Callable[[W], bool]) -> W | None:
        """Take the most recently used worker that suits, so that surplus ones stay idle and are retired."""
        for worker in reversed(self._timers):
            if suits(worker):
                self._timers.pop(worker).cancel()
                return worker
        return None

    def retire(self, worker: W) -> None:
        """End one of the workers."""
        self._timers.pop(worker).cancel()
        self._end(worker)

    def retire_all(self) -> None:
        """End all workers."""
        for worker in list(self._timers):
            self.retire(worker)
