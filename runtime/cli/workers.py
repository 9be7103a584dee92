"""The supervisor of ``ringcast up --workers N``, and of ``ringcast up --code``: keeps node processes running.

A socket pair, the `lifeline`, connects each worker to the supervisor. The worker reports readiness on it, and leaves
the cluster when it closes. So no worker outlives its supervisor, even if the supervisor is killed.

A worker that exits is restarted with exponential backoff. If `ATTEMPTS` workers in a row exit before they are ready,
the supervisor stops all workers. Without ``--workers`` there is a *lone* worker. The command stands for that one: it
ends when the worker has left on request, and reports the worker's status to systemd.

The supervisor feeds systemd's watchdog only while every worker that is ready does so too.

Ctrl-C reaches only the supervisor, which signals each worker once. The supervisor signals only its own children.
"""

import asyncio
import contextlib
import json
import math
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast._timing.delays import delays
from ringcast.logger import get_logger
from ringcast.system import signals
from ringcast.system.lifelines import Supervised, supervised

from .lifeline import Greeting, Predecessor, as_line
from .systemd import Systemd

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
LAST_WORDS_TIMEOUT = 1.0
"""Seconds to wait for the end of a lifeline after its worker's exit. A forked child may hold it open."""


@dataclass(slots=True, eq=False)
class _Worker:
    """One process, and what it has reported. Times are monotonic."""

    supervised: Supervised
    ready_at: float | None = None
    heard_at: float = 0.0
    is_exiting: bool = False
    note: dict[str, Any] | None = None

    @property
    def seconds_ready(self) -> float:
        return 0.0 if self.ready_at is None else monotonic() - self.ready_at


class WorkerProcesses:
    """Keeps processes of one Python program running."""

    def __init__(
        self, program: Sequence[str], count: int | None, environment: Mapping[str, str], systemd: Systemd
    ) -> None:
        """Take Python's arguments for a program that takes a lifeline. A `count` of None means a lone worker."""
        self._program = program
        self._is_lone = count is None
        self._count = count or 1
        self._environment = environment
        self._workers: set[_Worker] = set()
        self._systemd = systemd
        self._stopping = asyncio.Event()
        self._stopped_at = -math.inf
        self._never_ready = 0
        self._has_failed = False
        self._log = get_logger("ringcast.workers")

    async def run(self) -> int:
        """Run until told to stop. Return 0, or 1 if the workers cannot start, or a lone one stops badly."""
        loop = asyncio.get_running_loop()
        for number in signals.STOPPING:
            signals.handle(number, self._stop)
        with self._systemd.watchdog(lambda ping: loop.call_soon_threadsafe(self._ping_unless_hung, ping)):
            await asyncio.gather(*(self._supervise() for _ in range(self._count)))
        return 1 if self._has_failed else 0

    def _ping_unless_hung(self, ping: Callable[[], None]) -> None:
        """Feed the watchdog, unless a worker has missed two pings. One that starts or exits sends none."""
        heard_since = monotonic() - self._systemd.timeout / 2
        serving = (worker for worker in self._workers if worker.ready_at is not None and not worker.is_exiting)
        if all(worker.heard_at > heard_since for worker in serving):
            ping()

    def _stop(self) -> None:
        """Tell every worker to stop. The first call makes them leave gracefully; a second call kills them."""
        now = asyncio.get_running_loop().time()
        if now - self._stopped_at < REPEATED_SECONDS:
            return
        self._stopped_at = now
        self._stopping.set()
        self._systemd.notify("STOPPING=1")
        for worker in self._workers:
            worker.supervised.stop()

    async def _supervise(self) -> None:
        pauses = delays(FIRST_DELAY, LAST_DELAY)
        greeting = Greeting(watchdog=self._systemd.timeout) if self._systemd.is_present else Greeting()
        while not self._stopping.is_set():
            worker, code = await self._run_one(greeting)
            if self._stopping.is_set():
                self._has_failed |= self._is_lone and worker.ready_at is not None and code not in (0, RESTART)
                return
            if self._is_lone and code == 0:  # as after `ringcast drain`
                self._stop()
                return
            if worker.note is not None:
                greeting["predecessor"] = Predecessor(note=worker.note, exit_code=code, seconds=worker.seconds_ready)
                if code == RESTART and worker.note["is_orderly"]:
                    continue
            self._never_ready = self._never_ready + 1 if worker.ready_at is None else 0
            if self._never_ready >= ATTEMPTS:
                self._has_failed = True
                self._log.critical("workers exit before they are ready; stopping all of them", attempts=ATTEMPTS)
                self._stop()
                return
            if worker.seconds_ready > STEADY:
                pauses = delays(FIRST_DELAY, LAST_DELAY)
            delay = next(pauses)
            pid = worker.supervised.process.pid
            self._log.error("a worker has ended and is started again", pid=pid, exit_code=code, after_s=delay)
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(delay):
                    await self._stopping.wait()

    async def _run_one(self, greeting: Greeting) -> tuple[_Worker, int]:
        """Run one worker until it exits, and return it with its exit code."""
        async with supervised(self._program, self._environment) as process:
            worker = _Worker(process)
            self._workers.add(worker)
            if self._stopping.is_set():  # a stop was requested while the process was starting
                process.stop()
            listening = asyncio.create_task(self._listen(worker, greeting))
            code = await process.process.wait()
            self._workers.discard(worker)
            await asyncio.wait({listening}, timeout=LAST_WORDS_TIMEOUT)
            listening.cancel()
            await asyncio.wait({listening})
            self._notify()
            return worker, code

    async def _listen(self, worker: _Worker, greeting: Greeting) -> None:
        """Greet a worker, and take its messages until its lifeline closes."""
        loop = asyncio.get_running_loop()
        lifeline = worker.supervised.lifeline
        unfinished = b""
        with contextlib.suppress(OSError):
            await loop.sock_sendall(lifeline, as_line(greeting))
            while received := await loop.sock_recv(lifeline, 1 << 16):
                *lines, unfinished = (unfinished + received).split(b"\n")
                for line in lines:
                    with contextlib.suppress(ValueError):  # A send has timed out halfway while this process was paused.
                        self._on_message(worker, json.loads(line))

    def _on_message(self, worker: _Worker, message: dict[str, Any]) -> None:
        worker.heard_at = monotonic()
        worker.note = message.get("note", worker.note)
        worker.is_exiting = message.get("is_exiting", worker.is_exiting)
        if message.get("is_ready"):
            worker.ready_at = worker.heard_at
            self._never_ready = 0
            self._notify()
        for line in message.get("systemd", ()):
            if self._is_lone and line.startswith("STATUS="):  # After its STOPPING, systemd would kill its successor.
                self._systemd.notify(line)

    def _notify(self) -> None:
        joined = sum(worker.ready_at is not None for worker in self._workers)
        if not self._is_lone:
            self._systemd.notify(f"STATUS={joined} of {self._count} workers have joined")
        if joined == self._count and not self._stopping.is_set():
            self._systemd.notify("READY=1")
