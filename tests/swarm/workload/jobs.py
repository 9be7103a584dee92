"""Workflows with a concurrency limit, of which some are cancelled, and whose queue is paused at times."""

from __future__ import annotations

import asyncio
from random import Random

from ringcast import Concurrency, DurableActor, Node, RingcastError, handler, start, using

from ..record import LimitedJob, record
from .actors import TIRELESS
from .operations import attempt

LIMIT = 3
PER_GROUP = 2
REPAIRED_WITHIN = 60


class JobWorker(DurableActor[None], name="swarm.JobWorker", idle_after=0.5, supervision=TIRELESS):
    @handler(resumable=True, concurrency=Concurrency(LIMIT, group_by="group", per_group=PER_GROUP, priority="priority"))
    async def process(self, id: int, group: str, priority: int) -> None:
        await self.context.step("work", _work, id)


async def _work(id: int) -> None:
    """A job counts as running from its first try until any try ends, so also while its node is dead."""
    job = record.limited_jobs[id]
    if not job.has_started:
        job.has_started = True
        job.groups_running = [other.group for other in record.limited_jobs.values() if other.is_running]
    await asyncio.sleep(job.seconds)
    job.has_finished = True
    record.worked()


async def queue_job(node: Node, rng: Random) -> None:
    job = LimitedJob(group=rng.choice("aaabc"), seconds=rng.choice([0.0, 0.3, 2.0]))
    record.limited_jobs[job.id] = job
    worker = using(node.ref(JobWorker, rng.choice([-1, job.id, job.id])), idempotency_key=str(job.id))
    run = None
    with attempt(job):
        run = await start(worker.process, job.id, job.group, rng.randrange(2))
    # pyright does not know that `attempt` suppresses errors.
    if run is not None and rng.random() < 0.2:  # pyright: ignore[reportUnnecessaryComparison]
        await asyncio.sleep(rng.uniform(0, 1))
        job.is_cancelled = True
        await run.cancel()


async def pause_queue(node: Node, rng: Random) -> None:
    """Pause the queue for a while if it is on this node. After a fault it may stay paused, wherever it is then."""
    if "jobs" in record.on and await _set_paused(node, is_paused=True):
        await asyncio.sleep(rng.uniform(0, 3))
        await _set_paused(node, is_paused=False)


async def _set_paused(node: Node, *, is_paused: bool = False) -> bool:
    try:
        await node._parts.durable.pause_run_queue("swarm.JobWorker", "process", is_paused=is_paused)
    except RingcastError:
        return False
    return True


async def wait_for_jobs() -> None:
    """Give the queue time to notice the slots whose release was lost in a fault."""
    for _ in range(REPAIRED_WITHIN):
        if any(job.is_owed for job in record.limited_jobs.values()):
            if "pauses" in record.on:
                for node in record.cluster.running:
                    await node.run(_set_paused)
            await asyncio.sleep(1)
