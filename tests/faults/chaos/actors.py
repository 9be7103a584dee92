"""The actors of the chaos scenarios, and each process's record of their calls.

A `Worker` reports the node, activation and monotonic time of each turn; all processes share that clock. Each process
lists the calls that it has handled, so that lost and duplicate calls can be counted.

A worker that `shows` sends heartbeats to a `Collector`, which a stale activation must not be able to do. The collector
stays on the node that started it.
"""

from __future__ import annotations

import ctypes
import os
import time
from asyncio import sleep
from dataclasses import dataclass

from ringcast import Actor, Timer, tell

__all__ = ["Collector", "Effect", "Turn", "Worker", "effects", "handled"]

HEARTBEAT_INTERVAL = 0.02
"""Seconds between two heartbeats of a worker."""

Effect = tuple[float, int, int, int]
"""A heartbeat: its arrival time, key, epoch and the sender's pid."""

handled: list[str] = []
"""The calls that workers of this process have begun to handle."""

effects: list[Effect] = []
"""The heartbeats that this process's collector has received, in order."""


@dataclass(frozen=True, slots=True)
class Turn:
    """One turn of a worker.

    Attributes:
        pid: The process that ran the turn.
        epoch: The activation's epoch.
        began: Start time, on the machine's monotonic clock.
        ended: End time, on the same clock.
    """

    pid: int
    epoch: int
    began: float
    ended: float


class Collector(Actor, name="chaos.Collector", mailbox=100_000):
    """Records the heartbeats that it receives."""

    async def effect(self, key: int, epoch: int, pid: int) -> None:
        effects.append((time.monotonic(), key, epoch, pid))


class Worker(Actor, name="chaos.Worker", idle_after=None):
    """The actor under test. Its key is a number."""

    def __init__(self) -> None:
        self._collector: Collector | None = None
        self._shows: Timer | None = None

    async def work(self, call: str, seconds: float) -> Turn:
        """Run a turn of the given duration."""
        began = time.monotonic()
        handled.append(call)
        if seconds:
            await sleep(seconds)
        return self._turn(began)

    async def show(self, collector: Collector) -> Turn:
        """Start sending heartbeats to the collector."""
        self._collector = collector
        if self._shows is None:
            self._shows = self.context.every(HEARTBEAT_INTERVAL, self.shown)
        return self._turn(time.monotonic())

    async def hide(self) -> None:
        """Stop sending heartbeats."""
        if self._shows is not None:
            self._shows.cancel()
            self._shows = None

    async def shown(self) -> None:
        assert self._collector is not None, "the timer starts with it"
        await tell(self._collector.effect, int(self.context.key), self.context.epoch, os.getpid())

    async def block(self, seconds: float) -> Turn:
        """Block the event loop, but let other threads run."""
        began = time.monotonic()
        time.sleep(seconds)  # noqa: ASYNC251  what it is about
        return self._turn(began)

    async def hold(self, seconds: float) -> Turn:
        """Hold the GIL, so that no other thread runs."""
        began = time.monotonic()
        ctypes.PyDLL(None).usleep(round(seconds * 1e6))  # unlike `CDLL`, it keeps the GIL during the call
        return self._turn(began)

    def _turn(self, began: float) -> Turn:
        return Turn(os.getpid(), self.context.epoch, began, time.monotonic())
