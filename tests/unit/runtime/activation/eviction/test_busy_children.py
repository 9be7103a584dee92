"""The children on a leaving node finish their long calls, although their parent stops them one at a time."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import Actor, ChildSpec, DurableActor, Labels, Node, RoundRobin, Supervisor, props, submit, tell, using
from ringcast.testing import Quality, cluster, simulated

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


class Sender(DurableActor[int], name="busy.Sender", placement=Labels(role="sender")):
    async def send(self, pool: Any) -> None:
        self.state = 1
        for number in range(4):
            await tell(pool.answer, number, 0)
        await asyncio.sleep(5)


class Narrow(Model, name="busy.Narrow", mailbox=2):
    pass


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


@pytest.mark.parametrize("leaver", [0, 1])
@pytest.mark.parametrize("where", ["on the wire", "at their sender"])
@simulated
async def test_tells_on_their_way_reach_a_per_node_pool_before_its_node_leaves(leaver: int, where: str) -> None:
    async def call(node: Node) -> None:
        await asyncio.gather(*(tell(pool.answer, number, 0) for number in range(count)))

    count = 4 if where == "on the wire" else 60
    async with cluster(2, hosts=HERE) as c:
        caller = await c.add(hosts=[])
        pool = await caller.run(lambda node: node.pool(props(Narrow), per_node=1, route=RoundRobin()))
        await asyncio.sleep(1)
        await c.degrade(caller, leaver, Quality(delay=0.1))
        await asyncio.gather(caller.run(call), c.leave(leaver))
        await c.until(lambda: sorted(finished) == list(range(count)), 20, "all tells have run")


@simulated
async def test_the_tells_of_a_turn_that_is_saved_after_a_leave_go_to_the_remaining_actors_of_a_pool() -> None:
    async with cluster(2, hosts=HERE, labels={"role": "model"}) as c:
        sender = await c.add(labels={"role": "sender"})
        pool = await sender.run(lambda node: node.pool(props(Model), per_node=1, on=Labels(role="model")))
        await asyncio.sleep(1)
        await tell(c.ref(Sender, 1).send, pool)
        await asyncio.sleep(1)
        await c.leave(1)
        await c.until(lambda: sorted(finished) == list(range(4)), 20, "all tells have run")


@simulated
async def test_a_leaving_node_tells_the_other_actors_of_a_per_node_pool_once_its_own_has_ended() -> None:
    async def call(node: Node) -> int:
        pool = await node.pool(props(Model), per_node=1, route=RoundRobin())
        await asyncio.sleep(1)
        await pool.answer(-1, 0)
        holding = submit(node.ref(Model, key).answer, -2, 3)  # This keeps the node in its drain.
        await asyncio.sleep(0.1)
        leaving = asyncio.create_task(node.leave())
        for number in range(20):
            await tell(pool.answer, number, 0)
            await asyncio.sleep(0.1)
        await asyncio.gather(holding, leaving)
        return len(node.dead_letters)

    async with cluster(3, hosts=HERE) as c:
        key = next(key for key in range(100) if c.owner(c.ref(Model, key)) is c.node(2))
        assert await c.node(2).run(call) == 0
        assert sorted(finished) == list(range(-2, 20))
