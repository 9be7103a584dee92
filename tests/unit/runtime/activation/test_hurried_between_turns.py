"""An actor that must end is hurried wherever it waits, also between two turns, and then ends."""

from __future__ import annotations

import asyncio

from ringcast import Actor, CallError, handler
from ringcast.testing import cluster, simulated


class Shelf(Actor, name="hurried.Shelf"):
    @handler(read_only=True, timeout=1)
    async def look(self) -> None:
        await asyncio.sleep(1000)

    @handler(timeout=600)
    async def put(self) -> None: ...


@simulated
async def test_a_call_behind_a_reader_that_never_ends_follows_its_actor() -> None:
    async with cluster(1) as c:
        shelves = [c.ref(Shelf, key) for key in range(8)]
        for shelf in shelves:
            await shelf.put()
        looks = [asyncio.ensure_future(shelf.look()) for shelf in shelves]
        await asyncio.sleep(0.1)
        puts = [asyncio.ensure_future(shelf.put()) for shelf in shelves]
        await asyncio.sleep(0.1)
        await asyncio.sleep(2)
        new = await c.add()
        await asyncio.sleep(120)
        moved = [key for key, shelf in enumerate(shelves) if c.owner(shelf) is new]
        assert moved
        for key in moved:
            assert isinstance(looks[key].exception(), CallError)
            assert puts[key].result() is None
        for call in (*looks, *puts):
            call.cancel()
