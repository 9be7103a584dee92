"""An order whose workflow is whatever function a test registers, and the effects that its steps have had."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

from ringcast import DurableActor, RunCancelled, RunHandle, handler, start
from ringcast.testing import Cluster

done: list[str] = []
WORKFLOWS: dict[str, Callable[[Order], Awaitable[Any]]] = {}


def forget() -> None:
    """Clear what the last test has left."""
    done.clear()
    WORKFLOWS.clear()


async def effect(name: str, seconds: float) -> None:
    await asyncio.sleep(seconds)
    done.append(name)


class Order(DurableActor[int], name="cancelled.Order", idle_after=5, expose=True):
    @handler(resumable=True)
    async def run(self, workflow: str) -> Any:
        return await WORKFLOWS[workflow](self)

    @handler(resumable=True, overlap="queue", keep=3600)
    async def queued(self, workflow: str) -> Any:
        return await WORKFLOWS[workflow](self)

    async def be_busy(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def pay(self) -> None:
        self._pay()

    def _pay(self) -> None:
        self.state = 1

    async def _hold_turn(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def _do(self, name: str, seconds: float = 0) -> Awaitable[None]:
        return self.context.step(name, effect, name, seconds)

    async def _book(self, name: str, undoing: float = 1) -> None:
        """Wait for an hour. If the run is cancelled, compensate in two steps."""
        try:
            await self.context.sleep(3600, name=name)
        except RunCancelled:
            await self._do(f"undo {name}", undoing)
            await self._do(f"confirm {name}")
            raise


def registered(workflow: Callable[[Order], Awaitable[Any]]) -> str:
    WORKFLOWS[name := f"{workflow.__name__} {len(WORKFLOWS)}"] = workflow
    return name


async def started(c: Cluster, workflow: Callable[[Order], Awaitable[Any]], seconds: float = 2) -> RunHandle[Any]:
    """Start a run, and let it go on for some seconds."""
    run = await start(c.ref(Order, "a").run, registered(workflow))
    await asyncio.sleep(seconds)
    return run


async def status_after(seconds: float, run: RunHandle[Any]) -> str | None:
    await asyncio.sleep(seconds)
    return await run.status()


def warned(c: Cluster, words: str) -> int:
    return sum(entry.level == "warning" and words in entry.event for entry in c.sim.log)
