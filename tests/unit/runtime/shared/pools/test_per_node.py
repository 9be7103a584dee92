"""A pool with ``per_node`` has that many actors on every matching node, and never one elsewhere."""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

import pytest

from ringcast import Actor, Labels, Local, RoundRobin, Unreachable, props
from ringcast.testing import cluster, simulated

CAMERA = {"camera": "yes"}
starts: Counter[str] = Counter()


class Grabber(Actor):
    async def on_start(self) -> None:
        starts[self.context.node_id] += 1

    async def where(self, seconds: float = 0) -> tuple[str, str]:
        await asyncio.sleep(seconds)
        return self.context.node_id, self.context.key

    async def myself(self) -> Grabber:
        return self.context.me


async def spread(pool: Grabber) -> Counter[str]:
    await asyncio.sleep(2)
    return Counter(node for node, _ in {await pool.where() for _ in range(12)})


@pytest.mark.parametrize("end", ["leave", "kill"])
@simulated
async def test_the_pool_follows_the_nodes_and_leaves_the_others_running(end: str) -> None:
    starts.clear()
    options: dict[str, Any] = {"per_node": 2, "name": "cameras", "on": Labels(**CAMERA), "route": RoundRobin()}
    async with cluster(1, labels=CAMERA) as c:
        await c.node(0).pool(props(Grabber), **options)
        desk = await c.add(labels={})
        pool = await desk.pool(props(Grabber), **options)
        cameras = [c.node(0).id, (await c.add()).id, (await c.add()).id]
        assert await spread(pool) == dict.fromkeys(cameras, 2)
        await getattr(c, end)(0)  # it also runs the supervisor
        await c.settled()
        assert await spread(pool) == dict.fromkeys(cameras[1:], 2)
        assert starts == dict.fromkeys(cameras, 2)
        await desk.stop(await pool.myself())
        assert await spread(pool) == dict.fromkeys(cameras[1:], 2)
        await desk.stop(pool)
        assert sum(node.stats()["actors"] for node in c.running) == 0


@pytest.mark.parametrize("leaving", [0, 1])
@simulated
async def test_no_ask_fails_when_a_node_leaves(leaving: int) -> None:
    async with cluster(1) as c:
        await c.node(0).pool(props(Grabber), per_node=1, name="all", route=RoundRobin())
        await c.add()
        pool = await (await c.add()).pool(props(Grabber), per_node=1, name="all")
        calls = asyncio.gather(*(pool.where(0.3) for _ in range(18)))
        await asyncio.sleep(0.1)
        began = c.now
        await c.leave(leaving)
        assert c.now - began < 5
        assert len(await calls) == 18


@simulated
async def test_a_pool_waits_for_its_first_node_and_outlasts_its_last() -> None:
    async with cluster(1) as c:
        pool = await c.node(0).pool(props(Grabber), per_node=1, on=Labels(**CAMERA))
        for _ in range(2):
            with pytest.raises(Unreachable, match="has no actors: start a node"):
                await pool.where()
            camera = await c.add(labels=CAMERA)
            assert await spread(pool) == {camera.id: 1}
            await c.leave(camera)


@simulated
async def test_wrong_options_are_refused() -> None:
    async with cluster(1) as c:
        for options in {"per_node": 0}, {"per_node": True}, {"per_node": 1, "size": 4}, {"per_node": 1, "on": Local()}:
            with pytest.raises(ValueError, match="per_node="):
                await c.node(0).pool(props(Grabber), **options)
