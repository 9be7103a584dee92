"""An actor whose workflows are whatever script a test sets, and a way to deploy another script."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, ClassVar

from ringcast import DurableActor, handler
from ringcast.testing import Cluster

MODULE = __name__
Script = Callable[..., Awaitable[Any]]

acts: list[str] = []
"""The names of the steps whose functions have been called, in order."""


class Trip(DurableActor[list[str]], name="trips.Trip", idle_after=5):
    script: ClassVar[Script]

    @handler(resumable=True)
    async def lenient(self, *args: Any) -> Any:
        return await Trip.script(self, *args)

    @handler(resumable=True, strict=True)
    async def strict(self, *args: Any) -> Any:
        return await Trip.script(self, *args)

    @handler(resumable=True, overlap="queue", keep=3600)
    async def queued(self, *args: Any) -> Any:
        return await Trip.script(self, *args)

    async def note(self, text: str) -> None:
        self.state.append(text)

    def _do(self, name: str, seconds: float = 0.0) -> Any:
        return self.context.step(name, _act, name, seconds)

    def _wait(self, name: str) -> Any:
        """Wait until `name` has been noted."""
        return self.context.until(lambda: name in self.state, name=name)


async def _act(name: str, seconds: float) -> str:
    acts.append(name)
    await asyncio.sleep(seconds)
    return name


def use(script: Script) -> None:
    """Begin a test with a script."""
    acts.clear()
    Trip.script = script


async def deploy(c: Cluster, script: Script) -> None:
    """Restart the only node with another script, and wake the actor."""
    await c.leave(0)
    Trip.script = script
    await c.start(0)
    await c.ref(Trip, 1).note("wake")
    await asyncio.sleep(45)


def log_entries(c: Cluster, event: str) -> list[Any]:
    """Return the fields of each log entry whose event begins with a text."""
    return [entry.values for entry in c.sim.log if entry.event.startswith(event)]
