"""`context.cancel` reaches each run of a handler, and each task of a run."""

from __future__ import annotations

import asyncio
import contextlib

import pytest

from ringcast import (
    RunCancelled,
    tell,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs_with_accounts import (
    MODULE,
    Job,
    calls,
    forget,
    logged,
    notes,
    operate,
    seen,
    story,
    total,
)

forgotten = pytest.fixture(autouse=True)(forget)


@story
async def charged(job: Job) -> None:
    try:
        await job._do("charge", failures=1)
    except RunCancelled:
        await job.context.step("close", job.note, "undone")
        raise


@simulated()
async def test_a_run_that_was_cancelled_while_put_aside_only_compensates_when_retried() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, charged)
        await asyncio.sleep(20)
        assert (total(c, "actors"), total(c, "messages_put_aside"), calls["activations"]) == (0, 1, 1)
        assert await c.ref(Job, "one").abort() == 1
        await asyncio.sleep(20)
        assert len((await operate(c, "retry sent"))["ids"]) == 1
        await asyncio.sleep(1)
        assert (await notes(c), calls["charge"], total(c, "messages_put_aside")) == (["undone"], 1, 0)


@simulated()
async def test_a_run_that_is_only_sent_yet_is_cancelled_and_keeps_its_place() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        job = c.ref(Job, "one")
        assert (await asyncio.gather(job.order(charged), job.abort()))[1] == 1
        await asyncio.sleep(1)
        assert ([one for one in await notes(c) or () if one != "undone"], calls["charge"]) == (["before", "after"], 0)
        assert "undone" in (await notes(c) or ())


@story
async def grouped(job: Job) -> None:
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(job.context.sleep(100, name="nap"))
    except* RunCancelled:
        seen.append("stopped")
        await job._do("undo")
    await job._do("go on")


@story
async def raced(job: Job) -> None:
    await asyncio.wait([task := asyncio.ensure_future(job.context.sleep(100, name="nap"))])
    with contextlib.suppress(RunCancelled):
        task.result()
    try:
        await job._do("go on")
    except RunCancelled:
        await job._do("undo")


@story
async def heedless(job: Job) -> None:
    await asyncio.gather(job.context.sleep(100, name="nap"), return_exceptions=True)
    await asyncio.gather(job._do("undo"))


@pytest.mark.parametrize(("story", "undone"), [(grouped, 1), (raced, 1), (heedless, 0)])
@simulated()
async def test_only_a_compensation_works_in_a_task_that_has_got_the_cancellation(story: str, undone: int) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, story)
        await asyncio.sleep(20)
        await c.ref(Job, "one").abort()
        await asyncio.sleep(20)
        assert (calls["undo"], calls["go on"], total(c, "actors"), logged(c)) == (undone, 0, 0, [])
