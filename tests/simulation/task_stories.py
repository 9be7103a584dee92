"""Tasks while nodes, workers and connections fail: ``make simulate STORY=tasks``.

Every task must get its own result, a task without retries must never begin twice, and in the end no node may be left
with a task, a reserved slot or a file.
"""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from typing import Any, cast

from ringcast import Node, NodeConfig, Unreachable, WorkerLost, task
from ringcast.runtime.simulation.workers import VirtualPool
from ringcast.testing import Cluster, cluster, run
from tests.unit.runtime.tasks import work

FAULTS = ("kill", "leave", "pause", "block", "partition", "reset", "worker", "worker")


def pool_of(node: Node) -> VirtualPool:
    return cast("VirtualPool", node._parts.tasks._started()._pool)


@task
def step(item: tuple[str, float, bytes]) -> tuple[str, bytes]:
    return work.nap(item[0], item[1]), item[2]


async def submit_until(node: Node, rng: random.Random, name: str, is_over: list[bool]) -> None:
    rounds = 0
    while not is_over:
        rounds += 1
        kind = rng.choice(("map", "submit", "once", "cancel"))
        seconds, sizes = rng.choices((0, 0.01, 2), (20, 8, 2), k=30), rng.choices((0, 70_000), (60, 1), k=30)
        items = [(f"{kind} {name} {rounds} {n}", seconds[n], bytes(sizes[n])) for n in range(30)]
        tasks, results = node.tasks(retries=0 if kind == "once" else 100), list[Any]()
        if kind == "submit":
            results = await asyncio.gather(*(tasks.submit(step, item) for item in items))
        elif kind == "cancel":
            async with tasks.map(step, items):
                await asyncio.sleep(rng.random() ** 4)
            continue
        else:
            results = await tasks.map(step, items, return_exceptions=True)
        for (tag, _, data), result in zip(items, results, strict=True):
            assert result == (tag, data) or (kind == "once" and isinstance(result, Unreachable | WorkerLost)), result


async def disturb(c: Cluster, rng: random.Random) -> None:
    """Cause one fault, and repair it. The first two nodes are never stopped, as their results are checked."""
    fault, (victim, other), seconds = rng.choice(FAULTS), rng.sample(c.nodes, 2), rng.choice((0.3, 2, 15))
    if fault in ("kill", "leave"):
        doomed = asyncio.create_task(c.node(2).run(lambda node: submit_until(node, rng, node.id, [])))
        await asyncio.sleep(rng.random())
        await asyncio.gather(doomed, c.kill(2) if fault == "kill" else c.leave(2), return_exceptions=True)
        await c.start(2)
    elif fault == "pause":
        await c.pause(victim)
        await asyncio.sleep(seconds)
        await c.resume(victim)
    elif fault == "block":
        await c.block(victim, seconds)
        await asyncio.sleep(seconds)
    elif fault == "partition":
        await c.partition([victim], [other])
        await asyncio.sleep(seconds)
        await c.heal()
    elif fault == "reset":
        c.sim.reset(victim.name, other.name)
    else:
        await victim.run(kill_workers)
    await c.settled()


async def kill_workers(node: Node) -> None:
    for worker in pool_of(node).busy:
        worker.kill()


async def check_idle(node: Node) -> None:
    engine = node._parts.tasks._started()
    left = engine.snapshot(), engine.submitter.chunks, any(engine.runner.slots.used), list(pool_of(node).files.contents)
    assert not any(left), left


def run_story(seed: int) -> None:
    """Run the story of one seed."""
    rng = random.Random(seed)

    async def story() -> None:
        is_over: list[bool] = []
        async with cluster(3, config=NodeConfig(pickle=seed % 4 != 3, drain_timeout=1)) as c:
            loads = asyncio.gather(
                *(it.run(lambda node: submit_until(node, rng, node.id, is_over)) for it in c.nodes[:2])
            )
            for _ in range(4):
                await asyncio.sleep(rng.random())
                await disturb(c, rng)
            is_over.append(True)
            await asyncio.wait_for(loads, 120)
            await asyncio.sleep(5)
            for member in c.nodes:
                await member.run(check_idle)
            assert [str(entry) for entry in c.sim.log if entry.level == "error" and "task" in entry.event] == []

    work.runs.clear()
    run(story, seed, modules=[work.__name__])
    assert [tag for tag, count in Counter(work.runs).items() if count > 1 and tag.startswith("once")] == []
