"""Work that takes longer than a move waits for an ordinary turn."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from random import Random

from ringcast import Node, handler

from ..record import LongWork, record
from .actors import Plain
from .operations import attempt

LIMIT = 20.0
WAYS = ("turn", "stream", "background")


class Renderer(Plain):
    @handler(timeout=LIMIT)
    async def render(self, id: int) -> None:
        await self._labour(id)

    @handler(timeout=LIMIT, read_only=True)
    async def preview(self, id: int) -> AsyncIterator[int]:
        yield 0
        await self._labour(id)
        yield 1

    @handler(timeout=LIMIT, background=True)
    async def export(self, id: int) -> None:
        await self._labour(id)

    async def _labour(self, id: int) -> None:
        work = record.long_work[id]
        work.life, work.began = self._life, record.now
        try:
            await asyncio.sleep(work.seconds)
            work.is_complete = True
        finally:
            work.stopped = record.now
            record.worked()


async def long_work(node: Node, rng: Random) -> None:
    work = LongWork(key=rng.randrange(12), seconds=rng.choice([2.5, 4.0, 6.0]), way=rng.choice(WAYS))
    record.long_work[work.id] = work
    renderer = node.ref(Renderer, work.key)
    with attempt(work):
        if work.way == "stream":
            async for _ in renderer.preview(work.id):
                pass
        else:
            await (renderer.render if work.way == "turn" else renderer.export)(work.id)
