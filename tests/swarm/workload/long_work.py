"""Work that takes so long that its actor is pinned when it has to move."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from random import Random

from ringcast import Node, handler, using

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

    async def plain_render(self, id: int) -> None:
        await self._labour(id)

    @handler(read_only=True)
    async def plain_preview(self, id: int) -> AsyncIterator[int]:
        yield 0
        await self._labour(id)
        yield 1

    @handler(background=True)
    async def plain_export(self, id: int) -> None:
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
    render, preview, export = renderer.render, renderer.preview, renderer.export
    if rng.random() < 0.5:
        renderer = using(renderer, timeout=LIMIT)
        render, preview, export = renderer.plain_render, renderer.plain_preview, renderer.plain_export
    with attempt(work):
        if work.way == "stream":
            async for _ in preview(work.id):
                pass
        else:
            await (render if work.way == "turn" else export)(work.id)
