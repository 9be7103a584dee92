"""A job that starts early ends as one that waits for its queue's write does, whatever it does and whatever befalls it.

Only plain functions start early, and those have no awaits. So a seed generates a backlog of functions with different
ends, and disturbs one of them before or after its start is saved, or after its actor has joined it.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from random import Random

import pytest

from ringcast import Backoff, NodeConfig, current_job, job
from ringcast.runtime.reports.run_queues import run_queues_in
from ringcast.testing import Cluster, cluster, run
from tests.job_paths import early_starts
from tests.simulation.fast_paths.test_jobs import end_of
from tests.simulation.jobs.operating import counts, reports_of, set_paused, stored_entries

JOBS = 16
TARGET = 8
"""The job that is disturbed. Those before it succeed at once, so that it starts early."""

TIMEOUT = 4.0
ENDS = ("returns", "raises once", "raises", "emits", "enqueues", "hangs")
DISTURBANCES = ("none", "status", "cancel", "force", "erase", "listing", "pause", "drain", "kill")
MOMENTS = {"before the write": 0.002, "after the write": 0.3, "after the join": 1.5}
"""Seconds after the target's start."""


@dataclass
class PlannedJob:
    seconds: float
    end: str
    trace: list[str] = field(default_factory=list[str])


plans: list[PlannedJob] = []
order: list[int] = []


@job(name="paths.follow_up")
async def follow_up(number: int) -> None:
    plans[number].trace.append("follow-up")


@job(name="paths.planned", concurrency=None, tries=2, backoff=Backoff(10), timeout=TIMEOUT)
def planned(number: int) -> int:
    running = current_job()
    assert running is not None
    plan = plans[number]
    plan.trace.append(f"attempt {running.attempt}")
    if number not in order:
        order.append(number)
    time.sleep(2 * TIMEOUT if plan.end == "hangs" else plan.seconds)
    if plan.end == "raises" or (plan.end == "raises once" and running.attempt == 1):
        raise ValueError("planned")
    if plan.end == "emits":
        running.emit(number)
    if plan.end == "enqueues":
        running.enqueue(follow_up, number)
    return number


def generate(seed: int) -> list[PlannedJob]:
    rng = Random(seed)
    before = [PlannedJob(rng.uniform(0.001, 0.02), "returns") for _ in range(TARGET)]
    target = PlannedJob(2, ENDS[seed % len(ENDS)])
    ends = [rng.choice(["returns", rng.choice(ENDS)]) for _ in range(TARGET + 1, JOBS)]
    return [*before, target, *(PlannedJob(rng.choice([0.005, 0.05, 1.2]), end) for end in ends)]


async def disturb(c: Cluster, disturbance: str, id: str) -> object:
    """Disturb the job with this id, and return what the user gets to see."""
    handle = c.job_handle(planned, id)
    answer: object = None
    match disturbance:
        case "status":
            answer = await handle.status()
        case "cancel" | "force":
            answer = await handle.cancel(force=disturbance == "force")
        case "erase":
            await c.erase(c.ref(planned.actor_class, id))
        case "listing":
            answer = id in [found.id async for found in c.runs(planned, "running")]
        case "pause":
            summary = await set_paused(c, planned, is_paused=True)
            await asyncio.sleep(6)
            answer = summary.running, summary.queued, len(order)
            await set_paused(c, planned, is_paused=False)
        case "drain" | "kill":
            await (c.kill(0) if disturbance == "kill" else c.leave(0))
            await c.start(0)
        case _:
            pass
    return answer


def play(seed: int, disturbance: str, seconds: float, *, is_early: bool) -> dict[str, object]:
    """Return what was observed."""
    plans[:] = generate(seed)
    order.clear()

    async def story() -> dict[str, object]:
        async with cluster(1, hosts=[__name__], config=NodeConfig(job_workers=1)) as c:
            await set_paused(c, planned, is_paused=True)
            ids = [(await c.enqueue(planned, number)).id for number in range(JOBS)]
            await c.degrade_store(delay=0.002)
            await set_paused(c, planned, is_paused=False)
            while TARGET not in order:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            assert (ids[TARGET] in started_early) == is_early
            await asyncio.sleep(seconds)
            answer = await disturb(c, disturbance, ids[TARGET])
            await asyncio.sleep(120)

            observed: dict[str, object] = {"answer": answer, "order": list(order)}
            observed["queue"] = counts(c), stored_entries(c)
            # A crash may repeat the jobs just before the target too, and a restart resets the node's counts.
            first_compared = TARGET if disturbance == "kill" else 0
            observed["traces"] = [plan.trace for plan in plans[first_compared:]]
            if disturbance not in ("kill", "drain"):
                [queue] = [one for one in run_queues_in(await reports_of(c)) if one["name"] == "paths.planned.run"]
                observed["counts"] = queue.get("ended"), queue.get("failed")
            observed["ends"] = [await end_of(c.job_handle(planned, id)) for id in ids]
            return observed

    with early_starts(is_early) as started_early:
        return run(story, seed)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(len(ENDS)))
@pytest.mark.parametrize("disturbance", DISTURBANCES)
def test_a_job_ends_the_same_whether_or_not_it_starts_early(disturbance: str, seed: int) -> None:
    for moment, seconds in MOMENTS.items():
        early = play(seed, disturbance, seconds, is_early=True)
        ordinary = play(seed, disturbance, seconds, is_early=False)
        assert early == ordinary, moment
