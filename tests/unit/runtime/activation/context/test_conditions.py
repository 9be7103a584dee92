"""`Context.until` in background handlers, streams and tasks."""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator
from datetime import timedelta

import pytest

from ringcast import Actor, DurableActor, Unreachable, handler, tell
from ringcast.testing import cluster, simulated


class Page(DurableActor[int], name="until.Page"):
    async def edit(self, seconds: float = 0.0, is_refused: bool = False) -> None:
        self.state += 1
        if seconds:
            await asyncio.sleep(seconds)
        if is_refused:
            raise ValueError("refused")

    @handler(background=True)
    async def poll(self, seen: int, seconds: float = 20) -> int | None:
        return await self.context.until(lambda: self.state > seen, timedelta(seconds=seconds)) and self.state

    @handler(background=True)
    async def poll_late(self) -> int | None:
        await asyncio.sleep(1)
        return await self.context.until(lambda: self.state, 0)

    @handler(read_only=True, timeout=math.inf)
    async def follow(self) -> AsyncIterator[int]:
        seen = 0
        while True:
            await self.context.until(lambda: self.state > seen)
            yield (seen := self.state)

    async def stuck(self) -> None:
        await self.context.until(lambda: False)

    @handler(background=True)
    async def broken(self) -> None:
        await self.context.until(lambda: self.state and 1 / 0)


class Lamp(Actor, name="until.Lamp"):
    is_on = False

    async def switch(self) -> None:
        self.is_on = not self.is_on

    @handler(background=True)
    async def lit(self) -> bool | None:
        return await self.context.until(lambda: self.is_on, 10)


@simulated()
async def test_a_condition_sees_only_what_is_saved() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        page = c.ref(Page, "home")
        assert await page.poll(0, 1) is None
        polls = [asyncio.ensure_future(call) for call in (page.poll(0), page.poll_late())]
        await asyncio.sleep(0.5)
        with pytest.raises(ValueError, match="refused"):
            await page.edit(2, True)
        assert (polls[0].done(), await polls[1]) == (False, None)
        await tell(page.edit)
        await tell(page.edit, 1)
        assert await polls[0] == 1, "the waiter runs before the next turn"
        assert await page.poll(1) == 2


@simulated()
async def test_a_condition_that_holds_for_one_turn_is_seen() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        lamp = c.ref(Lamp, 1)
        for is_told in (False, True):
            lit = asyncio.ensure_future(lamp.lit())
            await asyncio.sleep(1)
            await asyncio.gather(*(tell(lamp.switch) if is_told else lamp.switch() for _ in range(2)))
            assert await lit


@simulated()
async def test_a_stream_follows_the_state() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        page = c.ref(Page, "home")
        await page.edit()
        async for version in page.follow():
            if version == 3:
                break
            await page.edit()


@simulated()
async def test_a_long_poll_does_not_hold_up_a_move() -> None:
    async with cluster(3, hosts=[__name__]) as c:
        owner = c.owner(c.ref(Page, "home"))
        poll = asyncio.ensure_future(next(node for node in c.running if node is not owner).ref(Page, "home").poll(0))
        await asyncio.sleep(1)
        began = c.now
        await c.leave(owner)
        with pytest.raises(Unreachable, match="its activation ended"):
            await poll
        assert c.now - began < 5


@simulated()
async def test_mistakes_reach_the_caller() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        page = c.ref(Page, "home")
        with pytest.raises(RuntimeError, match="would wait for itself"):
            await page.stuck()
        broken = asyncio.ensure_future(page.broken())
        await asyncio.sleep(1)
        await page.edit()
        with pytest.raises(ZeroDivisionError):
            await broken
