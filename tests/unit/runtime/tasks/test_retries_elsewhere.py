"""A retry waits for a suitable node on which the task has not failed, for as long as there is one."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest

from ringcast import Labels, Node, NodeConfig, task
from ringcast.testing import Cluster, cluster, run, simulated


class TaskRun(NamedTuple):
    node: object
    began: float


clusters: list[Cluster] = []
broken: set[object] = set()
runs: dict[int, list[TaskRun]] = {}


@pytest.fixture(autouse=True)
def _forget() -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    yield
    for record in (clusters, broken, runs):
        record.clear()


@task
async def render(scene: int) -> int:
    c = clusters[0]
    runs.setdefault(scene, []).append(TaskRun(c.here(), c.now))
    if c.here() in broken:
        raise MemoryError
    await asyncio.sleep(1)
    return scene


@task
async def occupy(seconds: float) -> None:
    await asyncio.sleep(seconds)


async def start_nodes(c: Cluster, count: int) -> None:
    """Start nodes with room for one task. The first is broken, and each has its number as a label."""
    clusters.append(c)
    for number in range(count):
        await c.add(config=NodeConfig(async_tasks=1), labels={"number": str(number)})
    broken.add(c.node(0))
    await c.settled()


async def render_beside_busy_node(c: Cluster, busy_seconds: float, **options: Any) -> int:
    async def submit(node: Node) -> int:
        occupied = asyncio.ensure_future(node.tasks(on=Labels(number="1")).submit(occupy, busy_seconds))
        await asyncio.sleep(0.5)
        try:
            return await node.tasks(retry_on=MemoryError, **options).submit(render, 0)
        finally:
            occupied.cancel()

    return await c.node(0).run(submit)


@simulated
async def test_a_retry_waits_for_another_node_however_long_that_is_busy() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_nodes(c, 2)
        assert await render_beside_busy_node(c, 100, retries=1) == 0
        assert [one.node for one in runs[0]] == [c.node(0), c.node(1)]


@simulated
async def test_a_task_does_not_wait_for_a_node_that_its_placement_forbids() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_nodes(c, 2)
        with pytest.raises(MemoryError):
            await render_beside_busy_node(c, 0, on=Labels(number="0"))
        assert [one.node for one in runs[0]] == [c.node(0)] * 4
        assert runs[0][-1].began - runs[0][0].began < 2


@simulated
async def test_a_task_stops_waiting_when_the_other_node_is_gone() -> None:
    async with cluster(0, hosts=[__name__], config=NodeConfig(drain_timeout=1)) as c:
        await start_nodes(c, 2)
        await c.add(hosts=[], config=NodeConfig(task_slots=0), data_dir="/data")  # It keeps the majority.
        rendering = asyncio.ensure_future(render_beside_busy_node(c, 1000))
        await c.until(lambda: len(runs.get(0, ())) == 1, 5, "the task has failed")
        await c.kill(1)
        with pytest.raises(MemoryError):
            await rendering
        assert runs[0][-1].began - runs[0][0].began < 20


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(1, 10))])
def test_no_task_returns_to_a_node_while_it_has_not_tried_another(seed: int) -> None:
    chance = random.Random(seed)
    count = chance.randint(2, 4)

    async def submit(node: Node) -> list[int]:
        return await node.tasks(retry_on=MemoryError, retries=count).map(render, range(15))

    async def story() -> None:
        async with cluster(0, hosts=[__name__]) as c:
            await start_nodes(c, count)
            broken.update(chance.sample(c.nodes[:-1], chance.randrange(count)))
            assert await chance.choice(c.nodes).run(submit) == list(range(15))

    run(story, seed)
    for history in runs.values():
        nodes = [one.node for one in history]
        assert len(nodes) == len(set(nodes))
