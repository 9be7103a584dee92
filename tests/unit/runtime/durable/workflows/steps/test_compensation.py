"""A cancelled run compensates, also across a crash and an outage."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import (
    NOT_SENT,
    RunCancelled,
    StoreError,
    tell,
    using,
)
from ringcast.runtime.stores import Write, Written
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs import (
    MODULE,
    Job,
    calls,
    compensated,
    forget,
    other,
    story,
)

forgotten = pytest.fixture(autouse=True)(forget)


@pytest.mark.parametrize("kill_after", [None, 0, 2])
@simulated()
async def test_a_cancelled_run_compensates(kill_after: float | None) -> None:
    async with cluster(3, hosts=[MODULE]) as c:
        job = other(c, owner := c.owner(c.ref(Job, "one"))).ref(Job, "one")
        ask = asyncio.ensure_future(using(job, idempotency_key="k", timeout=100).run(compensated))
        await asyncio.sleep(1)
        with pytest.raises(ValueError):  # noqa: PT011
            await job.abort(True)
        await asyncio.sleep(1)
        assert (calls["undo"], await job.abort()) == (0, 1)
        if kill_after is not None:
            await asyncio.sleep(kill_after)
            await c.kill(owner)
        with pytest.raises(RunCancelled, match="was cancelled by its actor"):
            await ask
        assert (calls["long"], await job.notes()) == (1, ["undone"])


@simulated()
async def test_a_compensating_method_waits_for_a_store_that_is_away() -> None:
    async with cluster(1, hosts=[MODULE]) as c:
        await tell((job := c.ref(Job, "one")).run, compensated)
        await asyncio.sleep(1)
        await job.abort()
        await c.until(lambda: calls["undo"] == 1, 5, "the run compensates")
        store, refusals = c.sim.store, [StoreError("away", certainty=NOT_SENT)] * 20
        real = store.write

        async def write(write: Write) -> Written:
            if refusals and b"undone" in (write.payload or b""):
                raise refusals.pop()
            return await real(write)

        store.write = write  # type: ignore[method-assign]
        await asyncio.sleep(60)
        assert (await job.notes(), refusals) == (["undone"], [])


@story
async def noted(job: Job) -> None:
    await job.context.step("note", job._note, "noted")


@simulated()
async def test_a_leave_does_not_wait_for_a_method_that_would_try_the_store_again() -> None:
    async with cluster(2, hosts=[MODULE]) as c:
        owner = c.owner(c.ref(Job, "one"))
        job, store, began = other(c, owner).ref(Job, "one"), c.sim.store, c.now
        real = store.write

        async def write(write: Write) -> Written:
            if c.now < began + 3 and b"noted" in (write.payload or b""):
                raise StoreError("away", certainty=NOT_SENT)
            return await real(write)

        store.write = write  # type: ignore[method-assign]
        await tell(job.run, noted)
        await asyncio.sleep(1)
        await c.leave(owner)
        assert c.now < began + 10
        await asyncio.sleep(5)
        assert await job.notes() == ["noted"]
