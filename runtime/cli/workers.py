"""The supervisor of `ringcast up --workers N`: keeps N node processes running.

A socket pair, the *lifeline*, connects each worker to the supervisor. The worker reports readiness on it, and leaves
the cluster when it closes. So no worker outlives its supervisor, even if the supervisor is killed.

A worker that exits for any reason is restarted with exponential backoff. If `ATTEMPTS` workers in a row exit before
they are ready, the supervisor stops all workers.

Ctrl-C reaches only the supervisor, which signals each worker once. The supervisor signals only its own children.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import socket
from collections.abc import Mapping, Sequence

from ringcast._timing.delays import delays
from ringcast.logger import get_logger
from ringcast.system import signals
from ringcast.system.lifelines import Supervised, supervised

from .systemd import Systemd

READY = b"R"
RESTART = 75
"""The exit code of a worker of ``--code`` that wants to be started again at once."""
ATTEMPTS = 3
"""Consecutive failed worker starts after which the supervisor gives up."""
FIRST_DELAY = 0.2
LAST_DELAY = 30.0
"""Maximum restart delay in seconds. The delay starts at `FIRST_DELAY` and doubles with each exit."""
STEADY = 30.0
"""Seconds that a ready worker must have run for its restart delay to be reset."""
REPEATED_SECONDS = 0.05
"""Signals within this time are one request. A wrapper such as ``timeout`` signals its child, and then its group."""


class WorkerProcesses:
    """Keeps `count` processes of one Python program running."""

    def __init__(
        self,
        program: Sequence[str],
        count: int,
        environment: Mapping[str, str],
        systemd: Systemd,
        *,
        has_code: bool = False,
    ) -> None:
        """Take Python's arguments for a program that takes a lifeline, and its environment."""
        self._has_code = has_code
        self._program = program
        self._count = count
        self._environment = environment
        self._processes: set[Supervised] = set()
        self._systemd = systemd
        self._serving: set[asyncio.Task[bool]] = set()
        self._stopping = asyncio.Event()
        self._stopped_at = -math.inf
        self._never_ready = 0
        self._gave_up = False
        self._log = get_logger("ringcast.workers")

    async def run(self) -> int:
        """Run until told to stop; return the exit code: 0, or 1 if the workers cannot start."""
        loop = asyncio.get_running_loop()
        for number in signals.STOPPING:
            signals.handle(number, self._stop)
        with self._systemd.watchdog(loop.call_soon_threadsafe):
            await asyncio.gather(*(self._supervise() for _ in range(self._count)))
        return 1 if self._gave_up else 0

    def _stop(self) -> None:
        """Tell every worker to stop. The first call makes them leave gracefully; a second call kills them."""
        now = asyncio.get_running_loop().time()
        if now - self._stopped_at < REPEATED_SECONDS:
            return
        self._stopped_at = now
        self._stopping.set()
        self._systemd.notify("STOPPING=1")
        for worker in self._processes:
            worker.stop()

    async def _supervise(self) -> None:
        pauses = delays(FIRST_DELAY, LAST_DELAY)
        loop = asyncio.get_running_loop()
        while not self._stopping.is_set():
            begun = loop.time()
            code, was_ready, pid = await self._run_one()
            if self._stopping.is_set():
                return
            if self._has_code and code == RESTART:
                continue
            self._never_ready = 0 if was_ready else self._never_ready + 1
            if self._never_ready >= ATTEMPTS:
                self._gave_up = True
                self._log.critical("workers exit before they are ready; stopping all of them", attempts=ATTEMPTS)
                self._stop()
                return
            if was_ready and loop.time() - begun > STEADY:
                pauses = delays(FIRST_DELAY, LAST_DELAY)
            delay = next(pauses)
            self._log.error("a worker has ended and is started again", pid=pid, exit_code=code, after_s=delay)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay):
                    await self._stopping.wait()

    async def _run_one(self) -> tuple[int, bool, int]:
        """Run one worker until it exits; return its exit code, whether it became ready, and its pid."""
        async with supervised(self._program, self._environment) as worker:
            self._processes.add(worker)
            if self._stopping.is_set():  # a stop was requested while the process was starting
                worker.stop()
            ready = asyncio.create_task(_wait_ready(worker.lifeline))
            ready.add_done_callback(self._ready)
            code = await worker.process.wait()
            self._processes.discard(worker)
            ready.cancel()
            await asyncio.wait({ready})
            self._serving.discard(ready)
            self._notify()
            return code, not ready.cancelled() and ready.result(), worker.process.pid

    def _ready(self, report: asyncio.Task[bool]) -> None:
        if not report.cancelled() and report.result():
            self._never_ready = 0
            self._serving.add(report)
            self._notify()

    def _notify(self) -> None:
        self._systemd.notify(f"STATUS={len(self._serving)} of {self._count} workers have joined")
        if len(self._serving) == self._count and not self._stopping.is_set():
            self._systemd.notify("READY=1")


async def _wait_ready(lifeline: socket.socket) -> bool:
    """Return whether the worker reports readiness before it closes the lifeline."""
    with contextlib.suppress(OSError):
        return await asyncio.get_running_loop().sock_recv(lifeline, 1) == READY
    return False
