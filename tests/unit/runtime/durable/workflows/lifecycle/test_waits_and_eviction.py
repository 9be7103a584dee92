"""A run that waits leaves memory, and wakes for its signal or its deadline."""

from __future__ import annotations

import asyncio
from datetime import timedelta

import pytest

from ringcast import (
    tell,
)
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs import (
    MODULE,
    CarrierError,
    Job,
    actors,
    approval,
    calls,
    forget,
    logged,
    operate,
    seen,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@simulated()
async def test_a_waiting_run_leaves_memory_and_the_store_alone_until_its_signal() -> None:
    async with cluster(2, hosts=[MODULE]) as c:
        job = c.ref(Job, "one")
        await tell(job.run, approval)
        await c.until(lambda: calls["b"] == 1 and not actors(c), 20, "the actor is idle")
        claims = [node.stats()["state_claims"] for node in c.running]
        await asyncio.sleep(30)
        assert [node.stats()["state_claims"] for node in c.running] == claims
        await job.approve()
        await asyncio.sleep(1)
        assert await job.notes() == ["approved"]
        assert calls == {"a": 1, "b": 1, "passes": 2}
        assert not logged(c)


@pytest.mark.parametrize("rest", [0, 20])
@simulated()
async def test_a_deadline_wakes_the_run_without_a_call(rest: float) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, approval)
        await asyncio.sleep(rest)
        await c.skip(timedelta(days=3, minutes=-1))
        assert not await c.ref(Job, "one").notes()
        await asyncio.sleep(rest)
        await c.skip(120)
        assert await c.ref(Job, "one").notes() == ["expired"]


@story
async def tidy(job: Job) -> None:
    try:
        await job.context.sleep(100, name="nap")
    finally:
        await job._outside("release")


@simulated()
async def test_a_finally_does_nothing_while_its_run_is_put_away() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, tidy)
        await asyncio.sleep(50)
        assert (actors(c), calls["release"]) == (0, 0)
        await asyncio.sleep(60)
        assert calls["release"] == 1


Full: type[CarrierError] = type("NoRoom", (CarrierError,), {})
"""Made as botocore makes its errors: no module has it under its name."""


def _refuse() -> None:
    raise Full("full")


@story
async def daily(job: Job) -> None:
    for day in range(3):
        await job.context.sleep(timedelta(days=1), name=f"wait {day}")
        await job._outside(f"mail {day}", 0.5)
        try:
            await job.context.step(f"book {day}", _refuse)
        except Full as error:
            seen.append(error.args)


@simulated()
async def test_a_skip_stops_at_each_deadline_and_an_exception_keeps_a_class_that_has_no_name() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, daily)
        await asyncio.sleep(1)
        await c.skip(timedelta(days=3, hours=1))
        assert seen == [("full",)] * 3


@story
async def waits_for(job: Job) -> None:
    await asyncio.wait_for(job.context.until(bool, name="never"), 60)


@story
async def times_out(job: Job) -> None:
    async with asyncio.timeout(60):
        await job.context.until(bool, name="never")


@pytest.mark.parametrize("story", [waits_for, times_out])
@simulated()
async def test_a_timeout_of_asyncio_around_a_wait_fires_with_a_warning(story: str) -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell(c.ref(Job, "one").run, story)
        await asyncio.sleep(70)
        assert "TimeoutError" in (await operate(c, "unsent"))["messages"][0]["error"]
        assert sum("timeout of asyncio" in event for event in logged(c, "warning")) == 1
