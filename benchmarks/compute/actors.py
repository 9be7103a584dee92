"""The actors of `with_ringcast`, which its two other nodes host."""

from typing import Any

import numpy as np

from ringcast import Actor, Kept

from . import workloads
from .workloads import World


class Peer(Actor):
    async def ping(self) -> None: ...

    async def echo(self, value: Any) -> Any:
        return value

    async def take(self, value: Any) -> None: ...

    async def hold(self, size: int) -> None:
        self.weights = np.zeros(size, np.float32)

    async def pull(self) -> np.ndarray:
        return self.weights

    async def push(self, gradient: np.ndarray) -> None:
        self.weights -= gradient

    async def step(self, server: Peer) -> None:
        await server.push(await server.pull() * 0.5)

    async def mark(self, frame: np.ndarray, following: list[Peer]) -> None:
        """Pass a frame down a pipeline, whose last actor only takes it."""
        successor, *rest = following
        marked = workloads.mark(frame)
        await (successor.mark(marked, rest) if rest else successor.take(marked))


class WithObject(Actor):
    """Its work runs in an isolated object."""

    async def on_start(self) -> None:
        self.world = await self.context.isolate(World)

    async def ping(self) -> None:
        await self.world.call(World.ping)

    async def rollout(self, policy: Kept[np.ndarray]) -> np.ndarray:
        return await self.world.call(World.rollout, policy)

    async def keep(self, table: Kept[np.ndarray]) -> float:
        return await self.world.call(World.keep, table)


class WithKeyword(Actor, isolated=True):
    async def ping(self) -> None: ...
