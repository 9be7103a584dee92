"""Deadlines and asyncio's timers decide alike in each execution."""

from __future__ import annotations

import asyncio
import contextlib
import time
from typing import Any

import pytest

from ringcast import (
    tell,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs_with_accounts import (
    MODULE,
    Job,
    calls,
    forget,
    logged,
    seen,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def approval(job: Job) -> None:
    await asyncio.gather(job._do("mail"), job._do("text"))
    is_approved = await job.context.until(lambda: job.state, 600, name="approval")
    await job._do("approved" if is_approved else "expired")


@pytest.mark.parametrize("how", ["down", "paused"])
@simulated(limit=2000)
async def test_a_deadline_that_has_passed_wins_over_a_later_approval(how: str) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, approval)
        await asyncio.sleep(1)
        if how == "down":
            await c.kill(0)
            await c.skip(1200)
            await c.start(0)
        else:
            await c.step_date(1200)
        await c.ref(Job, "one").note("approved")
        await asyncio.sleep(10)
        assert (calls["approved"], calls["expired"]) == (0, 1)


@story
async def two_in_time(job: Job) -> None:
    began = time.monotonic()
    try:
        async with asyncio.timeout(30):
            await job._do("charge", 25)
            await job._do("ship", 25)
    except TimeoutError:
        await job._do("refund")
    seen.append(round(time.monotonic() - began))
    await job.context.sleep(100, name="nap")


@simulated(modules=[__name__])
async def test_a_timeout_around_two_steps_fires_at_its_place_in_each_pass() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, two_in_time)
        await asyncio.sleep(200)
        assert (seen, calls["ship"], calls["refund"], logged(c, "warning")) == ([30, 0], 1, 1, [])


@story
async def hanging_method(job: Job) -> None:
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(job.context.step("hang", job._hang), 1)


@story
async def partial_result(job: Job) -> None:
    async def think() -> str:
        with contextlib.suppress(asyncio.CancelledError):
            await asyncio.sleep(10)
        return "half"

    async with asyncio.timeout(1):
        seen.append(await job.context.step("think", think))
    await job.context.sleep(20, name="nap")


@story
async def polling(job: Job) -> None:
    task = asyncio.ensure_future(job._do("slow", 10))
    while not task.done():  # noqa: ASYNC110
        await asyncio.sleep(0.01)
    provider: Any = job.context._provider
    seen.append(len(provider.runs.table._runs[job.context.message_id].records) < 300)


@pytest.mark.parametrize(("story", "found"), [(hanging_method, []), (partial_result, ["half"] * 2), (polling, [True])])
@simulated()
async def test_timers_of_asyncio_work_as_anywhere(story: str, found: list[object]) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await c.ref(Job, "one").run(story) if story != partial_result else await tell(c.ref(Job, "one").run, story)
        await asyncio.sleep(40)
        assert (seen, logged(c)) == (found, [])
