"""All watches of a spawned actor move with it, and each costs the same however many there are. In virtual time."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from ringcast import Actor, Labels, props
from ringcast.testing import Cluster, cluster, simulated

pytestmark = pytest.mark.slow

NOTICES: list[int] = []


@pytest.fixture(autouse=True)
def _notices() -> None:
    NOTICES.clear()


class Session(Actor, name="many.Session", idle_after=None, placement=Labels(role="sessions")):
    async def ping(self) -> None:
        pass


class Census(Actor, name="many.Census"):
    async def watch(self, first: int, end: int) -> None:
        for key in range(first, end):
            await self.context.watch(self.context.ref(Session, key))

    async def unwatch(self, key: int) -> None:
        await self.context.unwatch(self.context.ref(Session, key))

    async def on_terminated(self, ref: Any, reason: str) -> None:
        NOTICES.append(ref._key)


async def stop(c: Cluster, keys: list[int]) -> None:
    for key in keys:
        await c.ref(Session, key).ping()
        await c.node(0).run(lambda node, key=key: node.stop(node.ref(Session, key)))
    await asyncio.sleep(5)


async def a_census(c: Cluster) -> Any:
    for _ in range(3):
        await c.add(labels={"role": "census"})
    return await c.node(0).spawn(props(Census), name="census", on=Labels(role="census"))


@pytest.mark.parametrize("how", ["leave", "kill"])
@simulated
async def test_over_a_thousand_watches_move_and_ended_ones_do_not(how: str) -> None:
    async with cluster(1, labels={"role": "sessions"}) as c:
        census = await a_census(c)
        await census.watch(0, 1100)
        await census.unwatch(1)
        await census.unwatch(2)
        await census.watch(2, 3)
        await stop(c, [3])
        for keys in ([0, 1, 2, 3, 1099], [1000, 1099]):
            await getattr(c, how)(c.owner(census))
            await c.settled()
            await census.unwatch(4)
            await asyncio.sleep(5)
            await stop(c, [*keys, 4])
        assert NOTICES == [3, 0, 2, 1099, 1000]


@simulated
async def test_a_watch_costs_no_more_among_thousands() -> None:
    async def cpu_seconds(first: int) -> float:
        began = time.process_time()
        await census.watch(first, first + 100)
        return time.process_time() - began

    async with cluster(1, labels={"role": "sessions"}) as c:
        census = await a_census(c)
        costs = [await cpu_seconds(first) for first in range(0, 2000, 100)]
        assert min(costs[-3:]) < 2 * min(costs[:3])
