"""An async job ends after a cancellation, a timeout and a drain, and frees its slot, whatever its body."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import NodeConfig, RunHandle, job
from ringcast.testing import Cluster, cluster, run
from tests.simulation.fast_paths.bodies import Body, BodyRun, generate
from tests.simulation.fast_paths.comparison import leave_or_kill, stretched, wait_until_quiet, waits_of
from tests.simulation.jobs.operating import counts

EARLY = 0.6
LATE = 1.5
"""The seconds after which the jobs are disturbed."""

INTERVAL = 0.2
"""Seconds between the two parts of a disturbance, such as a leave and the end of its drain."""

DISTURBANCES = ["cancel", "cancel twice", "force", "timeout", "timeout, cancel", "drain", "cancel, drain"]

runs: list[BodyRun] = []


@job(name="paths.unlimited", tries=2, concurrency=100, retry_if=lambda error: 3)
async def unlimited(case: int) -> None:
    await runs[case].call()


@job(name="paths.early_timeout", tries=2, concurrency=100, retry_if=lambda error: 3, timeout=EARLY)
async def early_timeout(case: int) -> None:
    await runs[case].call()


@job(name="paths.late_timeout", tries=2, concurrency=100, retry_if=lambda error: 3, timeout=LATE)
async def late_timeout(case: int) -> None:
    await runs[case].call()


async def disturb(c: Cluster, handles: list[RunHandle[None]], disturbance: str, seconds: float) -> list[Any]:
    """Disturb the jobs after `seconds`. Return what each job's first cancellation has returned, if there was one."""

    async def cancel_after(delay: float) -> list[bool]:
        await asyncio.sleep(delay)
        return await asyncio.gather(*(handle.cancel(force=disturbance == "force") for handle in handles))

    answers: list[Any] = [None] * len(handles)
    match disturbance:
        case "cancel" | "force" | "cancel, drain":
            answers = await cancel_after(seconds)
        case "cancel twice":
            answers = await cancel_after(seconds)
            await cancel_after(INTERVAL)
        case "timeout, cancel":
            answers = await cancel_after(seconds + INTERVAL)
        case "drain":
            await asyncio.sleep(seconds - INTERVAL)
    if "drain" in disturbance:
        await leave_or_kill(c, INTERVAL)
        await c.start(0)
    return answers


async def end_of(handle: RunHandle[Any]) -> str:
    status = await handle.status()
    try:
        await handle.result(timeout=0)
    except Exception as error:
        return f"{status} with {type(error).__name__}"
    return str(status)


def play(disturbance: str, seconds: float, body: Body) -> None:
    function = {EARLY: early_timeout, LATE: late_timeout}[seconds] if "timeout" in disturbance else unlimited
    # At each of these speeds, the disturbance meets another of the body's awaits.
    runs[:] = [BodyRun(stretched(body, 2 * seconds / (began + ended))) for began, ended in waits_of(body)]

    async def story() -> None:
        async with cluster(1, hosts=[__name__], config=NodeConfig(drain_timeout=INTERVAL)) as c:
            handles = await asyncio.gather(*(c.enqueue(function, case) for case in range(len(runs))))
            answers = await disturb(c, handles, disturbance, seconds)
            await wait_until_quiet(runs)
            assert counts(c) == (0, 0)
            for one, answer, handle in zip(runs, answers, handles, strict=True):
                end = await end_of(c.job_handle(function, handle.id))
                trace = one.comparable_trace()
                assert end.startswith(("done", "failed", "cancelled")), trace
                assert (end == "cancelled with RunCancelled") == bool(answer), (end, trace)
                assert sum("called" in line for line in trace) <= 2 + ("drain" in disturbance), trace

    run(story)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(13))
@pytest.mark.parametrize("disturbance", DISTURBANCES)
def test_a_disturbed_job_ends(disturbance: str, seed: int) -> None:
    for seconds in (EARLY, LATE):
        play(disturbance, seconds, generate(seed))
