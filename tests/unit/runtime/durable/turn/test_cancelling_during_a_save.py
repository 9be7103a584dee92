"""A call whose caller gives up while its actor is saving ends all the same, and the save is not cut short."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing
from typing import Any

import pytest

from ringcast import DurableActor, handler
from ringcast.testing import cluster, simulated

ended: list[str] = []


class Feed(DurableActor[int], name="cancelling.Feed"):
    async def add(self) -> int:
        self.state += 1
        return self.state

    @handler(background=True, timeout=None)
    async def beside(self) -> AsyncIterator[int]:
        try:
            yield 0
            await asyncio.Event().wait()
        finally:
            ended.append("beside")

    @handler(cancellable=True)
    async def save_and_wait(self) -> None:
        self.state += 1
        try:
            await self.context.save()
            await asyncio.Event().wait()
        finally:
            ended.append("save_and_wait")


@simulated
async def test_a_stream_ends_whose_reader_leaves_while_another_call_is_saved() -> None:
    ended.clear()
    async with cluster(1) as c:
        feed: Any = c.ref(Feed, 1)
        async with aclosing(feed.beside()) as items:
            await anext(items)
            await c.degrade_store(delay=1.0)
            adding = asyncio.ensure_future(feed.add())
            await asyncio.sleep(0.2)
        assert await adding == 1
        assert ended == ["beside"]


@simulated
async def test_a_call_is_cancelled_after_its_early_save() -> None:
    ended.clear()
    async with cluster(1) as c:
        feed = c.ref(Feed, 1)
        await feed.add()
        await c.degrade_store(delay=1.0)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(feed.save_and_wait(), 0.2)
        assert await feed.add() == 3
        assert ended == ["save_and_wait"]
