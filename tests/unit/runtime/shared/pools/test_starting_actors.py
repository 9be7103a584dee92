"""A pool calls only actors that can answer."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import AsyncIterator
from random import Random
from typing import Any

import pytest

from ringcast import (
    NOT_SENT,
    Actor,
    ActorStopped,
    CallTimeout,
    Fatal,
    LeastBusy,
    LeastLoaded,
    Near,
    Node,
    NodeConfig,
    RoundRobin,
    WrongArguments,
    handler,
    props,
    submit,
    tell,
    using,
)
from ringcast.runtime.shared.pools.service import Pools
from ringcast.testing import cluster, simulated
from tests.unit.runtime.shared.one_node import now, on_one_node

KINDS = ("ask", "read", "stream")
begun: Counter[int] = Counter()
"""How often each request has begun."""


class SlowLoader(Actor, mailbox=4):
    def __init__(self, load_seconds: float = 0, missing_file: str = "") -> None:
        self._load_seconds = load_seconds
        self._missing_file = missing_file
        self._replica = self.context.replica

    async def on_start(self) -> None:
        await asyncio.sleep(self._load_seconds)
        if self._missing_file:
            raise FileNotFoundError(self._missing_file)

    async def ask(self, request: int = 0) -> str:
        begun[request] += 1
        await asyncio.sleep(0.05)
        return str(self.context.key)

    @handler(read_only=True)
    async def read(self, request: int = 0) -> str:
        return await self.ask(request)

    @handler(read_only=True, timeout=60)
    async def stream(self, request: int = 0, seconds: float = 0) -> AsyncIterator[str]:
        name = await self.ask(request)
        yield name
        await asyncio.sleep(seconds)
        yield name

    @handler(read_only=True)
    async def ticks(self, count: int) -> AsyncIterator[int]:
        for number in range(count):
            yield number
            await asyncio.sleep(1)

    async def crash(self) -> None:
        raise Fatal("out of memory")

    async def myself(self) -> SlowLoader:
        return self.context.me

    async def place(self) -> tuple[str, int | None]:
        assert self._replica == self.context.replica
        return self.context.node_id, self._replica


class UnevenLoader(Actor):
    async def on_start(self) -> None:
        await asyncio.sleep(1 if self.context.key == "0" else 5)

    async def ask(self) -> None:
        await asyncio.sleep(1)

    async def stream(self) -> AsyncIterator[None]:
        await asyncio.sleep(1)
        yield

    @handler(background=True)
    async def download(self) -> None:
        await asyncio.sleep(1)


async def call(pool: SlowLoader, kind: str, request: int = 0, stream_seconds: float = 0) -> str:
    """Make a call of one of the `KINDS`, and return the name of the actor that has answered it."""
    if kind == "stream":
        _, last = [name async for name in pool.stream(request, stream_seconds)]
        return last
    return await (pool.ask(request) if kind == "ask" else pool.read(request))


@pytest.mark.parametrize("route", [LeastBusy(), RoundRobin()], ids=repr)
@simulated
async def test_calls_go_around_an_actor_that_reloads(route: LeastBusy | RoundRobin) -> None:
    async def use(node: Node) -> None:
        pool = await node.pool(props(SlowLoader, 3), size=2, route=route)
        await asyncio.sleep(4)
        actors = [await pool.myself(), await pool.myself()]
        for kind in KINDS:
            for actor in actors:  # one is local, and one remote
                await tell(actor.crash)
                began = now()
                names = await asyncio.gather(*(call(pool, kind) for _ in range(14)))  # more than a mailbox takes
                assert now() - began < 1
                assert await actor.ask() not in names
                assert len({await call(pool, kind) for _ in range(2)}) == 2

    async with cluster(2) as c:
        await c.node(0).run(use)


@on_one_node
async def test_tells_keyed_calls_and_calls_through_its_own_ref_wait_for_the_actor(node: Node) -> None:
    begun.clear()
    pool = await node.pool(props(SlowLoader, 3), size=2)
    keyed = using(pool, idempotency_key="k")
    actor = await keyed.myself()
    name = await actor.ask()
    await tell(actor.crash)
    await tell(actor.ask, 1)
    waiting = [submit(actor.ask), submit(keyed.ask)]
    assert name not in [await pool.ask() for _ in range(4)]
    assert begun[1] == 0
    assert await asyncio.gather(*waiting) == [name, name]
    assert begun[1] == 1


@pytest.mark.parametrize("kind", KINDS)
@simulated
async def test_while_all_actors_load_calls_wait_and_are_then_spread(kind: str) -> None:
    async def use(node: Node) -> None:
        begun.clear()
        pool = await node.pool(props(SlowLoader, 3.5), size=3)
        began = now()
        with pytest.raises(CallTimeout, match="3 still starting") as caught:
            await call(using(pool, timeout=1), kind, 1)
        assert now() - began == pytest.approx(1, abs=0.05)
        assert caught.value.certainty is NOT_SENT
        assert "size=" not in str(caught.value)
        names = await asyncio.gather(*(call(pool, kind) for _ in range(9)))
        assert now() - began < 3.8
        assert Counter(names) == dict.fromkeys("012", 3)
        assert begun == {0: 9}

    async with cluster(2) as c:
        await c.node(0).run(use)


@simulated
async def test_errors_say_why_no_actor_can_start() -> None:
    async def use(node: Node) -> None:
        pool = using(await node.pool(props(SlowLoader, 0, "modle.onnx"), size=2), timeout=2)
        with pytest.raises(CallTimeout, match=r"modle\.onnx"):
            await using(pool, idempotency_key="k").ask()
        for kind in ("ask", "read"):
            began = now()
            with pytest.raises(CallTimeout, match=r"modle\.onnx") as caught:
                await call(pool, kind)
            assert now() - began == pytest.approx(2, abs=0.05)
            assert isinstance(caught.value.__cause__, FileNotFoundError)
        with pytest.raises(ActorStopped, match=r"modle\.onnx"):
            await call(using(pool, timeout=math.inf), "stream")

    async with cluster(2) as c:
        await c.node(0).run(use)


@on_one_node
async def test_a_wrong_call_and_a_stopped_pool_fail_at_once(node: Node) -> None:
    pool: Any = await node.pool(props(SlowLoader), size=20)
    began = now()
    with pytest.raises(WrongArguments):
        await pool.ask(1, 2, 3)
    await node.stop(pool)
    for kind in KINDS:
        with pytest.raises(ActorStopped):
            await call(pool, kind)
    assert now() - began < 0.5


@pytest.mark.parametrize("route", [LeastBusy(), RoundRobin()])
@simulated
async def test_an_elastic_pool_grows_for_a_burst_while_its_actors_load(route: Any) -> None:
    async with cluster(1) as c:
        pool = await c.node(0).pool(props(SlowLoader, 5), size=(1, 8), route=route)
        calls = asyncio.gather(*(pool.ask() for _ in range(20)))
        await asyncio.sleep(4.9)
        assert c.node(0).stats()["actors"] == 5 + 1  # with the supervisor
        await calls


@pytest.mark.parametrize(("route", "kind"), [(RoundRobin(), "ask"), (RoundRobin(), "stream"), (LeastBusy(), "stream")])
@pytest.mark.parametrize(("size", "interval"), [(4, 0), ((1, 8), 0.2)], ids=["fixed", "elastic"])
@simulated
async def test_actors_that_start_later_take_their_share_of_a_burst(
    route: Any, kind: str, size: Any, interval: float
) -> None:
    async with cluster(1) as c:
        pool = await c.node(0).pool(props(UnevenLoader), size=size, route=route)

        async def request(number: int) -> None:
            await asyncio.sleep(number * interval)
            if kind == "ask":
                await pool.ask()
            else:
                assert [item async for item in pool.stream()] == [None]

        async with asyncio.timeout(21):
            await asyncio.gather(*map(request, range(60)))


@on_one_node
async def test_background_calls_stay_concurrent_while_an_actor_loads(node: Node) -> None:
    pool = await node.pool(props(UnevenLoader), size=2, route=RoundRobin())
    async with asyncio.timeout(3):
        await asyncio.gather(*(pool.download() for _ in range(10)))


@on_one_node
async def test_an_elastic_pool_does_not_grow_for_one_call_that_waits_for_a_start(node: Node) -> None:
    pool = await node.pool(props(SlowLoader, 5), size=(1, 8))
    await pool.ask()
    assert node.stats()["actors"] == 1 + 1  # with the supervisor


@simulated
async def test_the_calls_of_a_node_that_refuses_the_offer_wait_as_in_its_release() -> None:
    async with cluster(1) as c:
        old = await c.add(hosts=[])
        shared: Any = old.node._host.shared
        del shared.service(Pools).rpc_handlers["offer_calls"]
        pool = await old.pool(props(SlowLoader, 2), size=1)
        assert await asyncio.gather(*(call(pool, kind) for kind in KINDS)) == ["0"] * 3


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 12))])
@simulated
async def test_a_rolling_restart_runs_every_request_once_and_promptly(seed: int) -> None:
    begun.clear()
    rng = Random(seed)
    options: dict[str, Any] = {"size": 6} if seed % 2 else {"per_node": rng.choice([1, 2])}
    options["route"] = rng.choice([LeastBusy(), RoundRobin()])
    stream_seconds = rng.choice([0, 2]) if seed > 1 else 2
    is_over = False

    async def request(pool: SlowLoader, kind: str, number: int) -> None:
        async with asyncio.timeout(1.5 + (stream_seconds if kind == "stream" else 0)):
            await call(pool, kind, number, stream_seconds)

    async def serve(node: Node) -> int:
        pool = await node.pool(props(SlowLoader, 3), name="models", **options)
        await asyncio.sleep(3.5)
        count = 0
        async with asyncio.TaskGroup() as requests:
            while not is_over:
                requests.create_task(request(pool, rng.choice(KINDS), count))
                count += 1
                await asyncio.sleep(rng.expovariate(25))
        return count

    async with cluster(3) as c:
        web = await c.add(hosts=[])
        await c.settled()
        serving = asyncio.create_task(web.run(serve))
        for machine in rng.sample(range(3), 3):
            await asyncio.sleep(rng.uniform(4, 5))
            began = c.now
            await c.leave(machine)
            assert c.now - began < 8
            await c.start(machine)
        is_over = True
        count = await serving
        assert begun == dict.fromkeys(range(count), 1)


@pytest.mark.parametrize("end", ["leave", "kill"])
@simulated
async def test_the_actors_of_a_node_that_ends_go_where_their_pool_has_fewest(end: str) -> None:
    async with cluster(3) as c:
        web = await c.add(hosts=[])
        await c.settled()
        pool = await web.pool(props(SlowLoader), name="models", size=12, route=RoundRobin())
        for machine in range(2):
            await getattr(c, end)(machine)
            await c.settled()
            await asyncio.sleep(3)
            places = [await pool.place() for _ in range(12)]
            assert sorted(Counter(node for node, _ in places).values()) == [6, 6]
            await c.start(machine)
            await c.settled()


@simulated
async def test_a_pool_stays_near_a_keyed_actor_of_its_own_class() -> None:
    async with cluster(3) as c:
        web = await c.add(hosts=[])
        await c.settled()
        anchor = web.ref(SlowLoader, ("eu", 1))
        pool = await web.pool(props(SlowLoader), name="models", size=4, route=RoundRobin(), on=Near(anchor))
        first, _ = await anchor.place()
        await c.leave(next(node for node in c.nodes if node.id == first))
        await asyncio.sleep(3)
        second, _ = await anchor.place()
        assert {(await pool.place())[0] for _ in range(4)} == {second}


@pytest.mark.parametrize("machine", [0, 1])  # one of them has the supervisor
@pytest.mark.parametrize("options", [{"size": 1}, {"per_node": 1}], ids=str)
@simulated
async def test_a_pool_answers_while_its_streams_hold_a_leaving_node(options: dict[str, Any], machine: int) -> None:
    async def read(pool: SlowLoader) -> int:
        return len([number async for number in pool.ticks(4)])

    async with cluster(2) as c:
        web = await c.add(hosts=[])
        new_caller = await c.add(hosts=[])
        await c.settled()
        pool = await web.pool(props(SlowLoader), name="models", **options)
        streams = [asyncio.create_task(read(pool)) for _ in range(2)]
        await asyncio.sleep(0.5)
        began = c.now
        leaving = asyncio.create_task(c.leave(machine))
        await asyncio.sleep(0.5)

        async with asyncio.timeout(2):
            await pool.ask()
            for key in "abcdef":
                await using(pool, idempotency_key=key).ask()
            same_pool = await new_caller.pool(props(SlowLoader), name="models", **options)
            await same_pool.ask()

        await leaving
        assert c.now - began < 7
        assert await asyncio.gather(*streams) == [4, 4]


@pytest.mark.parametrize("machine", [0, 1])  # one of them has the supervisor
@simulated
async def test_streams_that_outlast_the_drain_do_not_end_the_actors_of_other_nodes(machine: int) -> None:
    async def read(actor: SlowLoader) -> int:
        return len([number async for number in actor.ticks(7)])

    async with cluster(2, config=NodeConfig(drain_timeout=3)) as c:
        staying = c.node(1 - machine)
        pool = await staying.pool(props(SlowLoader), size=4, name="models", route=RoundRobin())
        actors = [await pool.myself() for _ in range(4)]
        places = [await actor.place() for actor in actors]
        streams = asyncio.gather(*map(read, actors), return_exceptions=True)
        await asyncio.sleep(0.5)
        await c.leave(machine)
        assert [outcome == 7 for outcome in await streams] == [node == staying.id for node, _ in places]
        for actor in actors:
            assert await actor.place() == (staying.id, None)


@simulated
async def test_replicas_are_numbered_on_each_node_and_keep_their_numbers() -> None:
    async with cluster(2) as c:
        node = c.node(0)
        expected = {(member.id, replica) for member in c.running for replica in range(3)}
        for name in ("one", "another"):
            pool = await node.pool(props(SlowLoader), per_node=3, name=name, route=RoundRobin())
            actors = [await pool.myself() for _ in range(6)]
            places = [await actor.place() for actor in actors]
            assert set(places) == expected
            for actor in reversed(actors):
                with pytest.raises(Fatal):
                    await actor.crash()
            assert [await actor.place() for actor in actors] == places
            await node.stop(actors[1])
            await asyncio.sleep(2)
            assert {await pool.place() for _ in range(6)} == expected
        for other in (await node.pool(props(SlowLoader)), await node.spawn(props(SlowLoader)), c.ref(SlowLoader, 0)):
            assert (await other.place())[1] is None


@simulated
async def test_many_least_loaded_spawns_spread_without_running_one_by_one() -> None:
    async def use(node: Node) -> None:
        async with asyncio.timeout(0.8):  # One takes 8 ms.
            actors = await asyncio.gather(*(node.spawn(props(SlowLoader), on=LeastLoaded()) for _ in range(210)))
        assert list(Counter(await asyncio.gather(*(actor.place() for actor in actors))).values()) == [70, 70, 70]

    async with cluster(3) as c:
        await c.node(0).run(use)


@simulated
async def test_concurrent_least_loaded_spawns_spread_without_waiting_for_their_starts() -> None:
    async def use(node: Node) -> None:
        began = now()
        spawns = [asyncio.ensure_future(node.spawn(props(SlowLoader, 2), on=LeastLoaded())) for _ in range(7)]
        await asyncio.sleep(0)
        spawns.pop(3).cancel()
        actors = await asyncio.gather(*spawns)
        assert now() - began < 0.5
        assert list(Counter([await actor.place() for actor in actors]).values()) == [2, 2, 2]

    async with cluster(3) as c:
        await c.node(0).run(use)
