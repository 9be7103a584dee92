"""A script's node leaves the actors of a service where they are."""

from __future__ import annotations

import asyncio
import contextlib
import time
import uuid
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, Executor, Labels, Local, Node, Seeds, props
from ringcast.runtime.simulation.simulation import SECRET
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret
from ringcast.testing import Cluster, ClusterNode, cluster, simulated

HERE = [__name__]
KEYS = range(20)
starts: Counter[Any] = Counter()


@pytest.fixture(autouse=True)
def _nothing_has_started() -> None:  # pyright: ignore[reportUnusedFunction]
    starts.clear()


class Cart(Actor, name="scripts.Cart"):
    async def on_start(self) -> None:
        starts[self.context.key] += 1

    async def where(self) -> str:
        return self.context.node_id


async def homes(node: Node | Cluster) -> set[str]:
    return {await node.ref(Cart, key).where() for key in KEYS}


async def serve(c: Cluster, one: ClusterNode) -> None:
    async def declare(node: Node) -> None:
        node._instance.declare_serving()

    await one.run(declare)
    await c.settled()


@simulated
async def test_a_script_gets_only_the_actors_that_are_placed_on_it() -> None:
    async with cluster(1, hosts=HERE) as c:
        await homes(c)
        script = await c.add(_is_script=True, labels={"desk": "1"})
        assert await homes(c) == {c.node(0).id}
        assert set(starts.values()) == {1}
        spawned = [await script.spawn(props(Cart)) for _ in range(6)]
        pool = await script.pool(props(Cart), per_node=1)
        assert {await actor.where() for actor in (*spawned, *[pool] * 6)} == {c.node(0).id}
        assert await (await script.pool(props(Cart), per_node=1, on=Labels(desk="1"))).where() == script.id
        for placement in (Labels(desk="1"), Local()):
            assert await (await script.spawn(props(Cart), on=placement)).where() == script.id


@simulated
async def test_a_service_that_joins_moves_each_key_at_most_once() -> None:
    async with cluster(1, hosts=HERE) as c:
        await homes(c)
        second = await c.add(_is_script=True)
        await homes(c)
        await serve(c, second)
        await asyncio.sleep(1)
        assert await homes(c) == {c.node(0).id, second.id}
        assert set(starts.values()) == {1, 2}


@simulated
async def test_services_that_start_together_move_no_key() -> None:
    async with cluster(3, hosts=HERE, _is_script=True) as c:
        assert len(await homes(c)) == 3
        for node in c.nodes:
            await serve(c, node)
            await asyncio.sleep(0.5)
            await homes(c)
        await asyncio.sleep(4)
        await homes(c)
        assert set(starts.values()) == {1}


@simulated
async def test_a_node_that_never_serves_loses_its_share() -> None:
    async with cluster(2, hosts=HERE, _is_script=True) as c:
        await serve(c, c.node(1))
        await asyncio.sleep(4)
        assert await homes(c) == {c.node(1).id}


@simulated
async def test_a_service_leaves_none_of_its_first_actors_to_a_notebook_that_was_there_long_before() -> None:
    async with cluster(1, hosts=HERE, _is_script=True) as c:
        await asyncio.sleep(40)
        service = await c.add(_is_script=True)
        await serve(c, service)
        await asyncio.sleep(0.5)
        assert await homes(c) == {service.id}


@pytest.mark.slow
@pytest.mark.thorough
@pytest.mark.parametrize("way", ["lifespan", "hosts", "serve_forever"])
async def test_real_scripts_and_executors_leave_a_service_its_actors(way: str, tmp_path: Path) -> None:
    options: dict[str, Any] = {"cluster": uuid.uuid4().hex, "store": f"sqlite:///{tmp_path}/store.db"}
    service = Node(discovery=[], hosts=HERE if way == "hosts" else None, **options)
    async with contextlib.AsyncExitStack() as stack:
        await stack.enter_async_context(service.lifespan(None) if way == "lifespan" else service)
        if way == "serve_forever":
            serving = asyncio.create_task(service.serve_forever())
            stack.callback(serving.cancel)
        await homes(service)

        options["discovery"] = [Seeds([service.address])]
        async with Node(**options) as script:
            assert await homes(script) == {service.id}
        executor = await asyncio.to_thread(Executor, **options)
        stack.push_async_callback(asyncio.to_thread, executor.shutdown)
        assert await homes(service) == {service.id}
        assert set(starts.values()) == {1}


class Listener(Actor, name="scripts.Listener"):
    async def listen(self) -> None:
        await self.context.subscribe(self.context.topic("news", int), self.hear)

    async def hear(self, number: int) -> None:
        starts["heard", self.context.key] += 1


@simulated(tls=True)
async def test_a_limited_service_gets_the_keys_but_no_spawned_actor_and_loses_no_subscription(tmp_path: Path) -> None:
    async with cluster(1, _is_script=True) as c:
        full = c.node(0)
        await full.ref(Listener, 0).listen()
        secret = Secret.parse(SECRET, "secret")
        credential = issue(secret, "simulated", "node", "edge", now=time.time(), ttl=36_000, allow=["*"])
        write_private(tmp_path / "edge", credential.render())
        edge = await c.add(secret=tmp_path / "edge", _is_script=False)
        await asyncio.sleep(1)
        assert await homes(c) == {edge.id}
        assert await (await full.spawn(props(Cart))).where() == full.id

        await c.leave(edge)
        await asyncio.sleep(1)
        await full.run(lambda node: node.topic("news", int).publish(1))
        await c.until(lambda: starts["heard", 0] == 1, 1, "the subscriber has heard")
