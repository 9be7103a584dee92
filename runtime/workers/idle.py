"""`IdleWorkers`: workers that wait to be used again."""

import asyncio
from collections.abc import Callable, KeysView
from contextvars import Context

from ringcast._timing.clock import monotonic

IDLE_SECONDS = 60.0
"""How long an idle worker is kept."""


class IdleWorkers[W]:
    """Keeps workers until they are taken, or have been idle for `IDLE_SECONDS`."""

    def __init__(self, end: Callable[[W], None]) -> None:
        """Call `end` with each worker that is retired."""
        self._end = end
        self._deadlines: dict[W, float] = {}
        self._timer: asyncio.TimerHandle | None = None
        """One serves all, because a busy worker is added again after each job."""
        self.workers: KeysView[W] = self._deadlines.keys()
        """The most recently used comes last."""

    def add(self, worker: W) -> None:
        """Keep a worker."""
        self._deadlines[worker] = monotonic() + IDLE_SECONDS
        if self._timer is None:
            self._retire_overdue()

    def take(self, suits: Callable[[W], bool]) -> W | None:
        """Take the most recently used worker that suits, so that surplus ones stay idle and are retired."""
        for worker in reversed(self._deadlines):
            if suits(worker):
                del self._deadlines[worker]
                return worker
        return None

    def retire(self, worker: W) -> None:
        """End one of the workers."""
        del self._deadlines[worker]
        self._end(worker)

    def retire_all(self) -> None:
        """End all workers."""
        for worker in list(self._deadlines):
            self.retire(worker)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _retire_overdue(self) -> None:
        """End the workers whose time is over, and set the timer for the next one."""
        self._timer = None
        for worker, deadline in list(self._deadlines.items()):
            if (seconds := deadline - monotonic()) > 0:
                # The timer must not keep alive the context of whatever has run last.
                self._timer = asyncio.get_running_loop().call_later(seconds, self._retire_overdue, context=Context())
                return
            self.retire(worker)
