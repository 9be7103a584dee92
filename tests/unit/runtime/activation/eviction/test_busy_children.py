"""The children on a leaving node finish their long calls, although their parent stops them one at a time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import Actor, ChildSpec, Node, RoundRobin, Supervisor, props, tell, using
from ringcast.testing import cluster, simulated

HERE = [__name__]
NAMES = "abcd"
finished: list[int] = []
stopped: list[Any] = []


@pytest.fixture(autouse=True)
def _nothing_has_happened() -> None:  # pyright: ignore[reportUnusedFunction]
    finished.clear()
    stopped.clear()


class Model(Actor, name="busy.Model"):
    async def answer(self, number: int, seconds: float = 15) -> None:
        await asyncio.sleep(seconds)
        finished.append(number)

    async def on_stop(self, reason: str) -> None:
        stopped.append(self.context.key)


class Models(Supervisor, name="busy.Models"):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Model), name) for name in NAMES]


async def start_tree(node: Node) -> list[Any]:
    tree = await node.supervise(Models)
    await asyncio.sleep(1)
    return [await node.lookup(Model, name, parent=tree) for name in NAMES]


@pytest.mark.parametrize("parent", ["tree", "pool"])
@simulated
async def test_no_call_of_15_seconds_is_cut_off(parent: str) -> None:
    async def start(node: Node) -> list[Any]:
        if parent == "tree":
            return await start_tree(node)
        return [await node.pool(props(Model), size=4, route=RoundRobin())] * 4

    async def call(node: Node) -> None:
        for number in range(12):
            await tell(using(models[number % 4], timeout=120).answer, number)

    async with cluster(1, hosts=HERE) as c:
        caller = await c.add(hosts=[])
        models = await caller.run(start)
        await caller.run(call)
        await c.add(hosts=HERE)
        await c.leave(0)
        await c.until(lambda: sorted(finished) == list(range(12)), 90, "all tells have run")


@simulated
async def test_one_long_call_does_not_change_the_order_of_the_stops() -> None:
    async with cluster(1, hosts=HERE) as c:
        await c.node(0).run(start_tree)
        await c.add(hosts=HERE)
        last: Any = await c.node(0).lookup(Model, "d", parent=await c.node(0).lookup(Models))
        await tell(last.answer, 0, 20)
        await asyncio.sleep(0.1)
        await c.leave(0)
        assert (finished, stopped) == ([0], list("dcba"))


@simulated
async def test_an_actor_of_a_per_node_pool_handles_its_waiting_tells_before_its_node_leaves() -> None:
    async def call(node: Node) -> None:
        pool = await node.pool(props(Model), per_node=1, route=RoundRobin())
        await asyncio.sleep(1)
        for number in range(12):
            await tell(pool.answer, number, 1)

    async with cluster(2, hosts=HERE) as c:
        await c.node(1).run(call)
        await c.leave(0)
        await c.until(lambda: sorted(finished) == list(range(12)), 20, "all tells have run")


@pytest.mark.parametrize("leaver", [0, 1])
@simulated
async def test_a_new_caller_tells_no_actor_of_a_per_node_pool_on_a_leaving_node(leaver: int) -> None:
    async def call(node: Node) -> None:
        for number in range(20):
            await tell(pool.answer, number, 0)
            await asyncio.sleep(0.02)

    async with cluster(2, hosts=HERE) as c:
        caller = await c.add(hosts=[])
        pool = await caller.run(lambda node: node.pool(props(Model), per_node=8, route=RoundRobin()))
        await asyncio.sleep(1)
        leaving = asyncio.create_task(c.leave(leaver))
        await asyncio.sleep(0.05)
        await caller.run(call)
        await leaving
        await c.until(lambda: sorted(finished) == list(range(20)), 20, "all tells have run")
