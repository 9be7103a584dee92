"""A short job reacts to a cancellation, a timeout and a drain as a job with an actor does, whatever its body."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from ringcast import NodeConfig, RunHandle, job
from ringcast.testing import Cluster, cluster, run
from tests.job_paths import short_jobs
from tests.simulation.fast_paths.bodies import Body, BodyRun, generate
from tests.simulation.fast_paths.comparison import differences, leave_or_kill, wait_until_quiet
from tests.simulation.jobs.operating import reports_of

EARLY = 0.6
"""Seconds after which a short job has no actor yet."""

LATE = 1.5
"""Seconds after which its actor has joined it."""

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
        await handle.result(timeout=1)
    except Exception as error:
        return f"{status} with {type(error).__name__}"
    return str(status)


def play(disturbance: str, seconds: float, cases: list[Body], is_short: bool) -> list[list[str]]:
    function = {EARLY: early_timeout, LATE: late_timeout}[seconds] if "timeout" in disturbance else unlimited
    runs[:] = map(BodyRun, cases)

    async def story() -> list[list[str]]:
        async with cluster(1, hosts=[__name__], config=NodeConfig(drain_timeout=INTERVAL)) as c:
            handles = await asyncio.gather(*(c.enqueue(function, case) for case in range(len(cases))))
            answers = await disturb(c, handles, disturbance, seconds)
            await wait_until_quiet(runs)
            [report] = await reports_of(c)
            slots = sum(queue["running"] for queue in report["run_queues"])
            return [
                [
                    *one.comparable_trace(),
                    f"cancel() gave {answer}",
                    await end_of(c.job_handle(function, handle.id)),
                    f"{slots} slots held",
                ]
                for one, answer, handle in zip(runs, answers, handles, strict=True)
            ]

    with short_jobs(is_short):
        return run(story)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(13))
@pytest.mark.parametrize("disturbance", DISTURBANCES)
def test_both_paths_of_a_job_agree(disturbance: str, seed: int) -> None:
    for seconds in (EARLY, LATE):
        if found := "\n\n".join(differences(generate(seed), partial(play, disturbance, seconds), seconds)):
            pytest.fail(f"{disturbance} after {seconds} s of\n{found}", pytrace=False)
