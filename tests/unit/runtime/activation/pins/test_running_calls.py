"""A move gives calls without a ``timeout`` all of ``drain_timeout`` to finish."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ringcast import Actor, Node, NodeConfig, Unreachable, handler, tell
from ringcast.discovery.partitions.ring import key_hash, partition_of
from ringcast.testing import Cluster, cluster, simulated

HERE = [__name__]
finished: list[Any] = []


@pytest.fixture(autouse=True)
def _nothing_has_finished() -> None:  # pyright: ignore[reportUnusedFunction]
    finished.clear()


class Model(Actor, name="calls.Model"):
    async def answer(self, seconds: float, mark: Any = None) -> None:
        await asyncio.sleep(seconds)
        finished.append(mark)

    @handler(read_only=True)
    async def read(self, seconds: float) -> None:
        await self.answer(seconds)

    @handler(background=True)
    async def export(self, seconds: float) -> None:
        await self.answer(seconds)

    async def tick(self, seconds: float) -> None:
        self.context.after(0, self.answer, seconds)

    @handler(read_only=True)
    async def tokens(self, count: int) -> AsyncIterator[int]:
        for token in range(count):
            await asyncio.sleep(1)
            yield token

    async def call_back(self, seconds: float) -> str:
        await asyncio.sleep(seconds)
        return await self.context.ref(Model, self.context.key).where()

    @handler(reentrant=True)
    async def where(self) -> str:
        return self.context.node_id


async def moving_key(c: Cluster) -> int:
    """Have node 1 leave, and return a key that moves to it when it starts again."""
    key = next(key for key in range(99) if c.owner(c.ref(Model, key)) is c.node(1))
    await c.leave(1)
    await c.settled()
    return key


def neighbour_of(key: int) -> int:
    partition = partition_of(key_hash("calls.Model", key))
    return next(other for other in range(100, 99_999) if partition_of(key_hash("calls.Model", other)) == partition)


async def where(c: Cluster, key: int) -> str:
    async with asyncio.timeout(0.5):
        return await c.ref(Model, key).where()


@pytest.mark.parametrize("method", ["answer", "read", "export", "tick"])
@simulated
async def test_a_call_finishes_during_a_join_while_the_other_keys_move(method: str) -> None:
    async with cluster(2, hosts=HERE, data_dir="/data") as c:
        key = await moving_key(c)
        await tell(getattr(c.ref(Model, key), method), 12)
        await c.start(1)
        await asyncio.sleep(3)
        assert await where(c, neighbour_of(key)) == c.node(1).id
        await c.until(lambda: bool(finished), 12, "the call has finished")
        assert await where(c, key) == c.node(1).id
        assert not any(list(node.dead_letters) for node in c.nodes)


@simulated
async def test_an_actor_answers_beside_its_stream_until_that_has_ended() -> None:
    async with cluster(2, hosts=HERE, data_dir="/data") as c:
        key = await moving_key(c)

        async def read(node: Node) -> list[int]:
            return [token async for token in node.ref(Model, key).tokens(10)]

        stream = asyncio.create_task(c.node(0).run(read))
        await asyncio.sleep(0.5)
        await c.start(1)
        await asyncio.sleep(3)
        assert await where(c, key) == c.node(0).id
        assert await stream == list(range(10))
        assert await where(c, key) == c.node(1).id


@simulated
async def test_a_stream_finishes_on_a_leaving_node_although_a_turn_ends_beside_it() -> None:
    async with cluster(2, hosts=HERE) as c:
        key = next(key for key in range(99) if c.owner(c.ref(Model, key)) is c.node(1))

        async def read(node: Node) -> list[int]:
            return [token async for token in node.ref(Model, key).tokens(10)]

        stream = asyncio.create_task(c.node(0).run(read))
        await asyncio.sleep(0.5)
        await tell(c.ref(Model, key).answer, 1)
        await c.leave(1)
        assert await stream == list(range(10))


@simulated
async def test_a_reentrant_call_reaches_the_turn_that_waits_for_it() -> None:
    async with cluster(2, hosts=HERE, data_dir="/data") as c:
        key = await moving_key(c)
        call = asyncio.ensure_future(c.ref(Model, key).call_back(8))
        await c.start(1)
        assert await call == c.node(0).id


@simulated
async def test_a_call_that_needs_the_new_release_lets_running_calls_finish() -> None:
    async with cluster(2, hosts=HERE, data_dir="/data") as c:
        key = await moving_key(c)
        export = asyncio.ensure_future(c.ref(Model, key).export(10))
        await asyncio.sleep(0.5)
        await c.start(1)
        await asyncio.sleep(1)

        async def need_new_parameter(node: Node) -> bool:
            actor_class = node._host.classes.named("calls.Model")
            return node._host.lingering.gives_way(actor_class, key, "answer", is_from_member=True)

        assert await c.node(0).run(need_new_parameter)
        assert await c.ref(Model, key).where() == c.node(1).id
        await export


@simulated
async def test_a_short_call_causes_no_pin() -> None:
    async with cluster(2, hosts=HERE, data_dir="/data") as c:
        key = await moving_key(c)
        for _ in range(10):
            await tell(c.ref(Model, key).answer, 0.5)
        await c.start(1)
        while len(finished) < 10:
            assert not c.node(0).stats()["actors_lingering"]
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("method", ["answer", "export"])
@simulated
async def test_a_call_that_outlasts_drain_timeout_is_cancelled_with_advice(method: str) -> None:
    async with cluster(2, hosts=HERE, data_dir="/data", config=NodeConfig(drain_timeout=6)) as c:
        key = await moving_key(c)
        call = asyncio.ensure_future(getattr(c.ref(Model, key), method)(1000))
        await c.start(1)
        joined = c.now
        with pytest.raises(Unreachable, match="a move waits for drain_timeout"):
            await call
        assert 5.5 < c.now - joined < 8.5
        assert await where(c, key) == c.node(1).id


@simulated
async def test_a_call_finishes_on_a_node_that_cannot_pin() -> None:
    async with cluster(2, hosts=HERE, data_dir="/data") as c:
        c.node(0).node._host.pins.is_limited = lambda: True
        key = await moving_key(c)
        call = asyncio.ensure_future(c.ref(Model, key).answer(10))
        await c.start(1)
        await asyncio.sleep(3)
        assert not c.node(0).stats()["actors_lingering"]
        await call
        assert await where(c, key) == c.node(1).id


@simulated
async def test_a_call_on_a_leaving_node_does_not_hold_the_other_keys_of_its_partition() -> None:
    async with cluster(2, hosts=HERE) as c:
        key = next(key for key in range(99) if c.owner(c.ref(Model, key)) is c.node(1))
        for mark in range(3):
            await tell(c.ref(Model, key).answer, 0 if mark else 10, mark)
        await asyncio.sleep(0.5)
        leaving = asyncio.create_task(c.leave(1))
        await asyncio.sleep(3)
        assert await where(c, neighbour_of(key)) == c.node(0).id
        await c.ref(Model, key).answer(0, 3)
        await leaving
        assert finished == [0, 1, 2, 3]


@pytest.mark.parametrize("overlap", [0.5, pytest.param(5, marks=pytest.mark.slow)])
@simulated
async def test_under_a_rolling_deployment_no_call_of_15_seconds_fails_and_no_tell_is_lost(overlap: float) -> None:
    async with cluster(1, hosts=[]) as c:
        old_nodes = [await c.add(hosts=HERE) for _ in range(2)]
        caller = c.node(0)
        asks: list[asyncio.Future[None]] = []

        async def call_steadily() -> None:
            while True:
                number = len(asks)
                asks.append(asyncio.ensure_future(caller.ref(Model, f"asked {number}").answer(15)))
                await tell(caller.ref(Model, number % 20).answer, 15, number)
                await asyncio.sleep(0.5)

        load = asyncio.create_task(call_steadily())
        await asyncio.sleep(8)
        for node in old_nodes:
            await c.add(hosts=HERE)
            await asyncio.sleep(overlap)
            await c.leave(node)
        load.cancel()
        await asyncio.gather(*asks)
        await c.until(lambda: len(finished) == 2 * len(asks), 120, "all tells have run")
        assert sorted(mark for mark in finished if mark is not None) == list(range(len(asks)))
