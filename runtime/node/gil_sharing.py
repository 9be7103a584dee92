"""`GilSharing`: keeps a saturated event loop from starving the node's other threads.

CPython forces a switch only after a thread has waited 5 ms in which the GIL was never released. A loop with short
iterations releases it at each poll, and has it back before a thread on another core wakes up. That thread can then wait
for hundreds of milliseconds, which delays probes and the renewal of the lease. So a saturated loop sleeps briefly at
intervals, for about 0.4 % of its time.
"""

import asyncio
from time import sleep, thread_time

from ringcast._timing.clock import monotonic

SATURATED = 0.8
"""The fraction of a core from which the loop counts as saturated."""
INTERVAL = 0.025
"""Seconds between pauses."""
PAUSE = 0.00005
"""Seconds of each pause, which must outlast another thread's wake-up."""


def is_saturated(cpu_seconds: float, seconds: float) -> bool:
    """Return whether a loop that used this much CPU time was saturated. A simulation replaces this function."""
    return seconds >= INTERVAL and cpu_seconds >= SATURATED * seconds


class GilSharing:
    """Pauses one event loop while it is saturated. Use it on the loop's thread."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._cpu_time = thread_time()
        self._checked_at = monotonic()
        self._timer: asyncio.TimerHandle | None = None

    def check(self) -> None:
        """Start or end the pauses, by the load since the last check."""
        cpu_time = thread_time()
        now = monotonic()
        if not is_saturated(cpu_time - self._cpu_time, now - self._checked_at):
            self.stop()
        elif self._timer is None:
            self._pause()
        self._cpu_time = cpu_time
        self._checked_at = now

    def stop(self) -> None:
        """End the pauses."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _pause(self) -> None:
        sleep(PAUSE)
        self._timer = self._loop.call_later(INTERVAL, self._pause)
