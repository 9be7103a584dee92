"""A job in a backlog ends as its function and one disturbance say, and the jobs around it are not affected.

A seed generates a backlog of plain functions with different ends, and disturbs one of them while it runs.
"""

from __future__ import annotations

import asyncio
import time
from dataclasses import dataclass, field
from random import Random

import pytest

from ringcast import Backoff, NodeConfig, current_job, job
from ringcast.testing import Cluster, cluster, run
from tests.simulation.jobs.operating import counts, set_paused, stored_entries
from tests.simulation.jobs.test_bodies import end_of

JOBS = 16
TARGET = 8
"""The job that is disturbed. Those before it succeed at once, so that it is taken ahead."""

TIMEOUT = 4.0
ENDS = ("returns", "raises once", "raises", "emits", "enqueues", "hangs")
DISTURBANCES = ("none", "status", "cancel", "force", "erase", "listing", "pause", "drain", "kill")
MOMENTS = (0.002, 0.3, 1.5)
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
            await set_paused(c, planned, is_paused=True)
            await asyncio.sleep(6)
            answer = len(order) - TARGET - 1
            await set_paused(c, planned, is_paused=False)
        case "drain" | "kill":
            await (c.kill(0) if disturbance == "kill" else c.leave(0))
            await c.start(0)
        case _:
            pass
    return answer


def expected_of(plan: PlannedJob) -> tuple[list[str], str]:
    """Return the trace and the end of a job that nothing disturbs."""
    attempts = 1 if plan.end in ("returns", "emits", "enqueues") else 2
    trace = [f"attempt {number + 1}" for number in range(attempts)] + ["follow-up"] * (plan.end == "enqueues")
    return trace, {"raises": "failed with ValueError", "hangs": "failed with CallTimeout"}.get(plan.end, "done")


def play(seed: int, disturbance: str, seconds: float) -> None:
    plans[:] = generate(seed)
    order.clear()

    async def story() -> tuple[object, list[str]]:
        async with cluster(1, hosts=[__name__], config=NodeConfig(job_workers=1)) as c:
            await set_paused(c, planned, is_paused=True)
            ids = [(await c.enqueue(planned, number)).id for number in range(JOBS)]
            await c.degrade_store(delay=0.002)
            await set_paused(c, planned, is_paused=False)
            while TARGET not in order:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
            await asyncio.sleep(seconds)
            answer = await disturb(c, disturbance, ids[TARGET])
            await asyncio.sleep(120)
            assert (counts(c), stored_entries(c)) == ((0, 0), 0)
            return answer, [await end_of(c.job_handle(planned, id)) for id in ids]

    answer, ends = run(story, seed)
    expected = [expected_of(plan) for plan in plans]
    if disturbance in ("cancel", "force", "erase"):
        expected[TARGET] = (
            ["attempt 1"],
            "None with UnknownRun" if disturbance == "erase" else "cancelled with RunCancelled",
        )
    traces = [plan.trace for plan in plans]
    if disturbance == "kill":  # That repeats the target, and the job before it if its result was not saved yet.
        assert traces[TARGET][:2] == ["attempt 1"] * 2
        traces[TARGET - 1 : TARGET + 1] = [list(dict.fromkeys(trace)) for trace in traces[TARGET - 1 : TARGET + 1]]
    assert list(zip(traces, ends, strict=True)) == expected
    assert order == list(range(JOBS))
    assert answer == {"status": "running", "cancel": True, "force": True, "listing": True, "pause": 0}.get(disturbance)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(len(ENDS)))
@pytest.mark.parametrize("disturbance", DISTURBANCES)
def test_each_job_ends_as_planned(disturbance: str, seed: int) -> None:
    for seconds in MOMENTS:
        play(seed, disturbance, seconds)
