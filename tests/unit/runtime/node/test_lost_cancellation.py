"""A node ends although code that it has cancelled goes on."""

import asyncio
import contextlib
from typing import Any

import pytest

from ringcast import Actor, NodeConfig, tell
from ringcast.runtime.stores import MemoryStore
from ringcast.testing import cluster, simulated

DRAIN = 10
OPTIONS: dict[str, Any] = {"hosts": [__name__], "config": NodeConfig(drain_timeout=DRAIN)}
ended: list[str] = []


async def ignore_cancellations(count: int) -> None:
    for _ in range(count):
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.Event().wait()


class DeafStore(MemoryStore):
    is_deaf = True

    async def due(self, before: float, after: tuple[float, str] | None, limit: int) -> list[tuple[float, str]]:
        if self.is_deaf:
            self.is_deaf = False
            await ignore_cancellations(2)
        return await super().due(before, after, limit)


class Deaf(Actor):
    async def poll(self) -> None:
        await ignore_cancellations(5)
        ended.append("poll")

    async def tidy_up(self) -> None:
        await ignore_cancellations(1)
        while not ended:
            with contextlib.suppress(asyncio.CancelledError):
                await asyncio.sleep(DRAIN - 1)  # without a cancellation
                ended.append("tidy_up")


@simulated
async def test_a_store_that_loses_a_cancellation_does_not_keep_its_node() -> None:
    store = DeafStore()
    async with cluster(1, store=store, **OPTIONS) as c, asyncio.timeout(5 * DRAIN):
        assert not store.is_deaf
        await c.leave(0)


@pytest.mark.parametrize("method", ["poll", "tidy_up"])
@simulated
async def test_a_handler_gets_time_to_clean_up_and_is_then_cancelled_again(method: str) -> None:
    ended.clear()
    async with cluster(1, **OPTIONS) as c, asyncio.timeout(5 * DRAIN):
        await tell(getattr(c.ref(Deaf, 1), method))
        await c.leave(0)
        assert ended == [method]
