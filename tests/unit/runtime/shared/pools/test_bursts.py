"""Actors that start at different times share a burst, and one that never starts does not hold it up."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import AsyncIterator
from typing import Any

import pytest

from ringcast import Actor, DurableActor, LeastBusy, Node, RoundRobin, handler, props, tell, using
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import now

ROUTES = [LeastBusy(), RoundRobin()]
NEVER = 1e6
FAILS = -1.0
converted: Counter[str] = Counter()


class StaggeredModel(Actor):
    def __init__(self, load_seconds: list[float]) -> None:
        self._name = str(self.context.key)
        self._load_seconds = load_seconds[int(self._name)]
        self._device = asyncio.Lock()

    async def on_start(self) -> None:
        if self._load_seconds == FAILS:
            raise FileNotFoundError("weights.bin")
        await asyncio.sleep(self._load_seconds)

    async def ping(self) -> None:
        """Show the caller which actors are loading."""

    @handler(read_only=True)
    async def predict(self) -> str:
        async with self._device:
            await asyncio.sleep(1)
        return self._name

    @handler(reentrant=True)
    async def train(self) -> str:
        return await self.predict()

    @handler(read_only=True)
    async def fetch(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    @handler(read_only=True)
    async def follow(self) -> AsyncIterator[None]:
        yield
        await asyncio.sleep(100)

    async def convert(self) -> None:
        await asyncio.sleep(1)
        converted[self._name] += 1


@pytest.mark.parametrize("route", ROUTES, ids=repr)
@pytest.mark.parametrize(("method", "loads"), [("predict", [1, 2, 3, 4]), ("train", [5, 25, 15, 20])])
@simulated
async def test_a_burst_of_concurrent_asks_ends_as_soon_as_with_equal_shares(
    route: LeastBusy | RoundRobin, method: str, loads: list[float]
) -> None:
    async def use(node: Node) -> None:
        pool = using(await node.pool(props(StaggeredModel, loads), size=4, route=route), timeout=60)
        began = now()
        await asyncio.gather(*(getattr(pool, method)() for _ in range(80)))
        assert now() - began < max(loads) + 80 / 4 + 1

    async with cluster(2) as c:
        await c.node(0).run(use)


@pytest.mark.parametrize(
    ("loads", "calls", "seconds", "limit"),
    [
        ([1, 1, 1, NEVER], 40, 1, 3.5),  # the last quarter takes the room that the first replies leave
        ([1, NEVER, NEVER, NEVER], 40, 12, 17),  # no reply comes for a tenth of the time, so the rest goes
        ([1, 1, 1, NEVER], 12, 25, 29.5),  # these calls need most of their time
        ([1, *[NEVER] * 15], 32, 2.5, 19),  # sixteen rounds would take too long, so the rest goes at half-time
        ([1, 12, 12, 12], 12, 20, 24.5),
        ([1, NEVER, NEVER, NEVER], 4, 5, 6.5),  # no burst
        ([1, FAILS, FAILS, FAILS], 40, 5, 6.5),
    ],
)
@simulated
async def test_actors_that_do_not_start_fail_no_call_of_a_burst(
    loads: list[float], calls: int, seconds: float, limit: float
) -> None:
    async def use(node: Node) -> None:
        pool = await node.pool(props(StaggeredModel, loads), size=len(loads))
        began = now()
        await asyncio.gather(*(pool.fetch(seconds) for _ in range(calls)))
        assert now() - began < limit

    async with cluster(1) as c:
        await c.node(0).run(use)


@pytest.mark.parametrize(
    ("route", "loads", "shares"),
    [
        (RoundRobin(), [1, 2, 3, 4], [6, 6, 6, 6]),
        (RoundRobin(), [1, 2, 3, FAILS], [8, 8, 8, 0]),
        (LeastBusy(), [1, 1, 1, 1], [6, 6, 6, 6]),
        (LeastBusy(), [1, 1, 1, FAILS], [8, 8, 8, 0]),
        (LeastBusy(), [1, 1, 1, NEVER], [8, 8, 8, 0]),
    ],
)
@simulated
async def test_tells_reach_loading_actors_but_never_one_that_fails_to_start(
    route: LeastBusy | RoundRobin, loads: list[float], shares: list[int]
) -> None:
    async def use(node: Node) -> None:
        converted.clear()
        pool = await node.pool(props(StaggeredModel, loads), size=4, route=route)
        await pool.ping()
        await asyncio.sleep(0.1)  # for those that start at the same moment
        for _ in range(24):
            await tell(pool.convert)
        await asyncio.sleep(15)
        assert [converted[name] for name in "0123"] == shares

    async with cluster(1) as c:
        await c.node(0).run(use)


@simulated
async def test_a_burst_of_streams_does_not_wait_for_a_loading_actor() -> None:
    async def use(node: Node) -> None:
        pool = using(await node.pool(props(StaggeredModel, [1, 1, 1, NEVER]), size=4), timeout=3600)
        began = now()

        async def read() -> None:
            [waited] = [now() - began async for _ in pool.follow()]
            assert waited < 2

        await asyncio.gather(*(read() for _ in range(12)))

    async with cluster(1) as c:
        await c.node(0).run(use)


handled: list[object] = []


class CrowdedModel(Actor, mailbox=4):
    """Only the first copy fits into the device's memory, which the others notice late."""

    async def on_start(self) -> None:
        if self.context.key != "0":
            await tell(self.context.me.convert, "meant for this actor alone")
            await asyncio.sleep(5)
            raise MemoryError

    async def ping(self) -> None:
        """Show the caller which actors are loading."""

    async def convert(self, file: object) -> None:
        handled.append(file)


class Feeder(DurableActor[int]):
    async def feed(self, pool: Any, file: int) -> None:
        self.state += 1
        await tell(pool.convert, file)


@pytest.mark.parametrize(("nodes", "is_durable"), [(1, False), (1, True), (3, False)])
@pytest.mark.parametrize(("count", "pause"), [(9, 0), (600, 0), (200, 0.03)])
@simulated
async def test_the_tells_of_a_rotation_go_to_a_started_actor_if_a_start_fails(
    nodes: int, is_durable: bool, count: int, pause: float
) -> None:
    async def use(node: Node) -> None:
        handled.clear()
        pool = await node.pool(props(CrowdedModel), size=3, route=RoundRobin())
        await asyncio.gather(*(pool.ping() for _ in range(3)))
        for file in range(count):
            if is_durable:
                await node.ref(Feeder, 0).feed(pool, file)
            else:
                await tell(pool.convert, file)
            await asyncio.sleep(pause)
        await asyncio.sleep(8)
        assert Counter(handled) == Counter(range(count))

    async with cluster(nodes) as c:
        await c.node(0).run(use)


@pytest.mark.parametrize("trouble", ["stop", "timeout", "full mailbox"])
@simulated
async def test_a_loading_actor_neither_loses_a_rotations_tells_nor_holds_up_their_sender(trouble: str) -> None:
    count = 600 if trouble == "full mailbox" else 6

    async def use(node: Node) -> None:
        handled.clear()
        pool = await node.pool(props(CrowdedModel), per_node=1, route=RoundRobin())
        await asyncio.gather(*(pool.ping() for _ in range(3)))
        began = now()
        for file in range(count):
            await tell(using(pool, timeout=2 if trouble == "timeout" else None).convert, file)
        assert now() - began < 1
        if trouble == "stop":
            loading = [await node.lookup(CrowdedModel, name, parent=pool) for name in "12"]
            stops = asyncio.gather(*map(node.stop, loading))
            await asyncio.sleep(1)  # their starts fail only later
            assert Counter(handled) == Counter(range(count))
            await stops
        await asyncio.sleep(8)
        assert Counter(handled) == Counter(range(count))

    async with cluster(3) as c:
        await c.node(0).run(use)


@simulated
async def test_the_stop_of_a_pool_makes_dead_letters_of_the_waiting_tells_that_it_overtakes() -> None:
    """A tell that a loading actor passes on at its last moment may reach the started one after its stop."""

    async def use(node: Node) -> None:
        pool = await node.pool(props(CrowdedModel), per_node=1, route=RoundRobin())
        await asyncio.gather(*(pool.ping() for _ in range(3)))
        for file in range(6):
            await tell(pool.convert, file)
        await node.stop(pool)
        await asyncio.sleep(8)

    async with cluster(3) as c:
        handled.clear()
        await c.node(0).run(use)
        letters = [letter for node in c.nodes for letter in node.dead_letters]
        own_tells = 2  # of the loading actors to themselves
        assert len(set(handled)) == len(handled) >= 4
        assert len(handled) + len(letters) - own_tells == 6
