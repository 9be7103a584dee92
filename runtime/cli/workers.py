"""The supervisor of `ringcast up --workers N`: keeps N node processes running.

A socket pair, the *lifeline*, connects each worker to the supervisor. The worker reports readiness on it, and leaves
the cluster when it closes. So no worker outlives its supervisor, even if the supervisor is killed.

A worker that exits for any reason is restarted with exponential backoff. If `ATTEMPTS` workers in a row exit before
they are ready, the supervisor stops all workers.

Each worker has its own process group, so Ctrl-C reaches only the supervisor, which signals each worker once. The
supervisor signals only its own children.
"""

from __future__ import annotations

import asyncio
import contextlib
import signal
import socket
from collections.abc import Mapping, Sequence

from ringcast.delays import delays
from ringcast.logger import get_logger

from .systemd import Systemd

READY = b"R"
ATTEMPTS = 3
"""Consecutive failed worker starts after which the supervisor gives up."""
FIRST_DELAY = 0.2
LAST_DELAY = 30.0
"""Maximum restart delay in seconds. The delay starts at `FIRST_DELAY` and doubles with each exit."""
STEADY = 30.0
"""Seconds that a ready worker must have run for its restart delay to be reset."""


class Workers:
    """Keeps `count` processes of one command running."""

    def __init__(self, command: Sequence[str], count: int, environment: Mapping[str, str], systemd: Systemd) -> None:
        """Take the command, which must accept a lifeline as its standard input, and its environment."""
        self._command = command
        self._count = count
        self._environment = environment
        self._processes: set[asyncio.subprocess.Process] = set()
        self._systemd = systemd
        self._serving: set[asyncio.Task[bool]] = set()
        self._stopping = asyncio.Event()
        self._never_ready = 0
        self._gave_up = False
        self._log = get_logger("ringcast.workers")

    async def run(self) -> int:
        """Run until told to stop; return the exit code: 0, or 1 if the workers cannot start."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGINT):
            loop.add_signal_handler(number, self._stop)
        with self._systemd.watchdog(loop.call_soon_threadsafe):
            await asyncio.gather(*(self._supervise() for _ in range(self._count)))
        return 1 if self._gave_up else 0

    def _stop(self) -> None:
        """Send SIGTERM to every worker. The first call makes them leave gracefully; a second call kills them."""
        self._stopping.set()
        self._systemd.notify("STOPPING=1")
        for process in self._processes:
            _terminate(process)

    async def _supervise(self) -> None:
        pauses = delays(FIRST_DELAY, LAST_DELAY)
        loop = asyncio.get_running_loop()
        while not self._stopping.is_set():
            begun = loop.time()
            code, was_ready, pid = await self._run_one()
            if self._stopping.is_set():
                return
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
        lifeline, worker_end = socket.socketpair()
        with lifeline:
            lifeline.setblocking(False)
            with worker_end:
                process = await asyncio.create_subprocess_exec(
                    *self._command, stdin=worker_end.fileno(), process_group=0, env=self._environment
                )
            self._processes.add(process)
            if self._stopping.is_set():  # a stop was requested while the process was starting
                _terminate(process)
            ready = asyncio.create_task(_wait_ready(lifeline))
            ready.add_done_callback(self._ready)
            code = await process.wait()
            self._processes.discard(process)
            ready.cancel()
            await asyncio.wait({ready})
            self._serving.discard(ready)
            self._notify()
            return code, not ready.cancelled() and ready.result(), process.pid

    def _ready(self, report: asyncio.Task[bool]) -> None:
        if not report.cancelled() and report.result():
            self._never_ready = 0
            self._serving.add(report)
            self._notify()

    def _notify(self) -> None:
        self._systemd.notify(f"STATUS={len(self._serving)} of {self._count} workers have joined")
        if len(self._serving) == self._count and not self._stopping.is_set():
            self._systemd.notify("READY=1")


def _terminate(process: asyncio.subprocess.Process) -> None:
    with contextlib.suppress(ProcessLookupError):
        process.send_signal(signal.SIGTERM)


async def _wait_ready(lifeline: socket.socket) -> bool:
    """Return whether the worker reports readiness before it closes the lifeline."""
    with contextlib.suppress(OSError):
        return await asyncio.get_running_loop().sock_recv(lifeline, 1) == READY
    return False
