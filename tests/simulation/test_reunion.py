"""With ``split_brain="continue"``, no durable actor answers with an older state once the sides have met."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterator
from functools import partial

import pytest

from ringcast import DurableActor, Node, Unreachable, handler, props
from ringcast.runtime.stores import Claim, Claimed, MemoryStore, Write, Written
from ringcast.testing import Cluster, cluster, simulated
from tests.borrowing import simulated_lending

KEYS = range(16)

starts: Counter[object] = Counter()


class Stock(DurableActor[list[int]], name="reunion.Stock"):
    async def on_start(self) -> None:
        starts[self.context.key] += 1

    async def add(self, number: int) -> None:
        self.state.append(number)

    @handler(read_only=True)
    async def read(self) -> list[int]:
        return self.state

    async def read_in_turn(self) -> list[int]:
        return self.state


class PlainStore:
    """An application's store, which can read a row only by claiming it."""

    name = "plain"

    def __init__(self) -> None:
        self._inner = inner = MemoryStore()
        self.open, self.reply, self.due, self.prune = inner.open, inner.reply, inner.due, inner.prune

    async def claim(self, claim: Claim) -> Claimed | None:
        return await self._inner.claim(claim)

    async def write(self, write: Write) -> Written:
        return await self._inner.write(write)

    async def close(self) -> None:
        pass


@pytest.fixture(autouse=True)
def _lending() -> Iterator[None]:
    starts.clear()
    with simulated_lending():
        yield


async def add_to_all(number: int, node: Node) -> None:
    await asyncio.gather(*(node.ref(Stock, key).add(number) for key in KEYS))


async def read_all(node: Node) -> list[list[int]]:
    refs = [node.ref(Stock, key) for key in KEYS]
    return await asyncio.gather(*(ref.read() if key % 2 else ref.read_in_turn() for key, ref in enumerate(refs)))


async def change_on_the_smaller_side(c: Cluster) -> None:
    """Leave the larger side with its actors active, and their rows changed by node 0."""
    await c.settled()
    await c.node(0).run(partial(add_to_all, 1))
    await c.partition([0], [1, 2])
    await asyncio.sleep(15)
    assert [len(node.node.members) for node in c.nodes] == [1, 2, 2]
    await c.node(0).run(partial(add_to_all, 2))


async def read_as_soon_as_they_meet(node: Node) -> list[list[int]]:
    async def first_answer(key: int) -> list[int]:
        ref = node.ref(Stock, key)
        while True:
            try:
                return await (ref.read() if key % 2 else ref.read_in_turn())
            except Unreachable:  # The node that rejoins may have no lease yet.
                await asyncio.sleep(0.01)

    await node.wait_for_members(3, 60)
    return await asyncio.gather(*map(first_answer, KEYS))


@pytest.mark.parametrize("kind", ["shared", "borrowed", "plain"])
@simulated(limit=400)
async def test_the_side_that_stays_learns_of_the_changes_of_the_other(kind: str) -> None:
    async with cluster(0, hosts=[__name__], split_brain="continue") as c:
        store = PlainStore() if kind == "plain" else c.sim.store
        await c.add(store=store if kind == "borrowed" else lambda: store)
        for _ in range(2):
            await c.add(store=None if kind == "borrowed" else lambda: store)
        await change_on_the_smaller_side(c)
        await c.degrade_store(delay=0.5)
        await c.heal()
        for answers in await asyncio.gather(*(node.run(read_as_soon_as_they_meet) for node in c.nodes)):
            assert answers == [[1, 2]] * len(KEYS)


@simulated(limit=400)
async def test_an_actor_gives_no_answer_until_the_store_has_confirmed_its_claim() -> None:
    async with cluster(3, hosts=[__name__], split_brain="continue") as c:
        await change_on_the_smaller_side(c)
        await c.cut_store(1, 2)
        await c.heal()
        await c.settled()
        staying = [
            key for key in KEYS if starts[key] == 2 and (await c.node(1).locate(c.ref(Stock, key))).id != c.node(0).id
        ]
        reads = asyncio.gather(*(c.node(1).ref(Stock, key).read() for key in staying), return_exceptions=True)
        await asyncio.sleep(3)
        assert not reads.done()
        await c.heal_store()
        assert await reads == [[1, 2]] * len(staying) != []


@simulated(limit=400)
async def test_the_other_side_may_have_restarted_before_it_returns() -> None:
    async with cluster(3, hosts=[__name__], split_brain="continue") as c:
        await change_on_the_smaller_side(c)
        await c.power_off(0)
        await c.heal()
        await c.start(0)
        assert await c.node(1).run(read_as_soon_as_they_meet) == [[1, 2]] * len(KEYS)


@simulated(limit=400)
async def test_an_ordinary_join_restarts_no_actor() -> None:
    async with cluster(2, hosts=[__name__], split_brain="continue") as c:
        await c.node(0).run(partial(add_to_all, 1))
        await c.add(hosts=[])
        await c.settled()
        assert await c.node(2).run(read_all) == [[1]] * len(KEYS)
        assert starts == Counter(KEYS)


@simulated(limit=400)
async def test_a_spawned_actor_that_ran_on_both_sides_has_the_latest_state() -> None:
    async def add(number: int, node: Node) -> None:
        await (await node.spawn(props(Stock), name="main")).add(number)

    async def read(node: Node) -> list[int]:
        await node.wait_for_members(3, 60)
        return await (await node.spawn(props(Stock), name="main")).read()

    async with cluster(3, hosts=[__name__], split_brain="continue") as c:
        await c.partition([0], [1, 2])
        await asyncio.sleep(15)
        await c.node(1).run(partial(add, 1))
        await c.node(0).run(partial(add, 2))
        await c.heal()
        assert await c.node(1).run(read) == [1, 2]
