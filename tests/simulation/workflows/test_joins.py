"""Generated workflows run through a rolling deployment. Each attempt of a step starts once, and runs to its end."""

from __future__ import annotations

import asyncio
import os
from collections import Counter
from dataclasses import dataclass
from random import Random

import pytest

from ringcast import Backoff, DurableActor, Node, handler, start
from ringcast.testing import cluster, run

SEEDS = int(os.environ.get("JOIN_SEEDS", "4"))
KINDS = ("function", "function", "method", "ask", "child", "retry", "sleep")

started: Counter[str] = Counter()
finished: Counter[str] = Counter()


@dataclass(frozen=True)
class Step:
    name: str
    kind: str
    seconds: float
    once: bool
    timeout: float | None

    @property
    def attempts(self) -> int:
        """The model: how often the step's function is called if nothing interrupts it."""
        return {"sleep": 0, "retry": 2}.get(self.kind, 1)


async def perform(step: Step) -> None:
    started[step.name] += 1
    await asyncio.sleep(step.seconds)
    finished[step.name] += 1
    if finished[step.name] < step.attempts:
        raise ConnectionError("the first attempt fails")


class Worker(DurableActor[None], name="joins.Worker"):
    @handler(resumable=True)
    async def plain(self, branches: list[list[Step]]) -> None:
        await asyncio.gather(*map(self._take, branches))

    @handler(resumable=True, strict=True, concurrency=5)
    async def limited(self, branches: list[list[Step]]) -> None:
        await asyncio.gather(*map(self._take, branches))

    @handler(resumable=True)
    async def child(self, step: Step) -> None:
        await self.context.step(step.name, perform, step, once=step.once)

    async def work(self, step: Step) -> None:
        await perform(step)

    async def _take(self, steps: list[Step]) -> None:
        context = self.context
        for step in steps:
            other = context.ref(Worker, step.name)
            if step.kind == "sleep":
                await context.sleep(step.seconds, name=step.name)
            elif step.kind == "retry":
                await context.step(step.name, perform, step, tries=2, backoff=Backoff(first=3))
            else:
                call = {"function": perform, "method": self.work, "ask": other.work, "child": other.child}[step.kind]
                await context.step(step.name, call, step, once=step.once, timeout=step.timeout)


def draw_step(random: Random, name: str) -> Step:
    kind = random.choice(KINDS)
    # The methods of one actor run one after the other, and must together fit into the drain of a leaving node.
    seconds = random.choice([0, 0.5, 3] if kind == "method" else [0, 0.5, 3, 10, 15])
    return Step(name, kind, seconds, once=random.random() < 0.5, timeout=random.choice([None, 600]))


async def deploy_under_traffic(seed: int, runs: int) -> None:
    random = Random(seed)
    started.clear()
    finished.clear()
    expected: Counter[str] = Counter()

    async def submit(node: Node, number: int) -> None:
        branches = [
            [draw_step(random, f"{number}.{branch}.{index}") for index in range(random.randint(1, 5))]
            for branch in range(random.randint(1, 2))
        ]
        expected.update({step.name: step.attempts for steps in branches for step in steps})
        worker = node.ref(Worker, number // 2)
        await asyncio.sleep(random.uniform(0, 20))
        handle = await start(random.choice([worker.plain, worker.limited]), branches)
        await handle.result()

    async def traffic(node: Node) -> None:
        await asyncio.gather(*(submit(node, number) for number in range(runs)))

    async with cluster(2, hosts=[__name__]) as c:
        old_nodes = list(c.nodes)
        caller = await c.add(hosts=[])
        calling = asyncio.create_task(caller.run(traffic))
        for old in old_nodes:
            await asyncio.sleep(random.uniform(3, 12))
            await c.add()
            await asyncio.sleep(random.choice([0, 3, 12]))
            await c.leave(old)
        await calling
        assert started == expected
        assert finished == expected
        await c.until(lambda: not any(node.stats()["actors_lingering"] for node in c.running), 5, "all have moved")


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
def test_no_step_starts_twice(seed: int) -> None:
    run(lambda: deploy_under_traffic(seed, runs=24), seed=seed)
