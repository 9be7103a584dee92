"""A task queue saves the beginning of each attempt, and keeps `run_after`. Neither may disturb its jobs."""

from __future__ import annotations

import asyncio
import time
from random import Random
from typing import Any

import pytest

from ringcast import Backoff, NodeConfig, job
from ringcast.testing import cluster, simulated

from .functions import begin
from .functions import forget_attempts as forget_attempts


@job(name="tasks.simulated", concurrency=None, tries=3, backoff=Backoff(1), keep=3600)
def queue(task: str, args: Any, kwargs: Any, priority: int, enqueued_at: float, run_after: float | None) -> int:
    attempt = begin(task).attempt
    assert time.time() >= (run_after or 0) - 1  # The clocks of simulated machines differ.
    seconds, failures = args
    time.sleep(seconds)
    if attempt <= failures:
        raise ValueError(task)
    return attempt


queue._is_task_queue = True


@simulated
async def test_a_task_starts_at_its_time_and_is_named_in_the_log() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        run = await c.enqueue(queue.using(delay=1000), "shop.mail", [0, 3], {}, 0, 0, time.time() + 2)
        await asyncio.sleep(10)
        assert await run.status() == "failed"
        levels = [entry.level for entry in c.sim.log if entry.values.get("task") == "shop.mail"]
        assert levels == ["warning", "warning", "error"]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
@simulated
async def test_a_lost_or_leaving_worker_costs_no_task_and_no_attempt(seed: int) -> None:
    rng = Random(seed)
    async with cluster(3, hosts=[__name__], config=NodeConfig(job_workers=2, drain_timeout=2)) as c:
        planned: list[tuple[Any, int]] = []
        for _ in range(15):
            failures = rng.randrange(3)
            delay = rng.choice([0, 0, 3])
            args = [rng.choice([0, 0.5, 1, 4]), failures]
            run = await c.enqueue(queue.using(delay=delay), "shop.mail", args, {}, 0, 0, time.time() + delay)
            planned.append((run, failures + 1))
        await asyncio.sleep(rng.uniform(0, 5))
        await (c.kill if seed % 2 else c.leave)(c.nodes[-1])
        await asyncio.sleep(20)
        for run, attempts in planned:
            assert await run.result(300) == attempts
