"""An added step that fails in a run's past fails the run, and a retry repeats that step and nothing else."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial

import pytest

from ringcast import Backoff, RunHandle, start
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.jobs_with_accounts import operate
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, deploy, use


def decline() -> None:
    acts.append("card")
    raise PermissionError


async def order(trip: Trip, *, added_at: str = "", is_up: bool = True, tries: int = 1) -> None:
    def tell_crm() -> None:
        if not is_up:
            raise ConnectionError
        acts.append("crm")

    async def added(place: str) -> None:
        if place == added_at:
            await trip.context.step("crm", tell_crm, tries=tries, backoff=Backoff(100, limit=100))

    async def pay() -> None:
        await added("task")
        with contextlib.suppress(PermissionError):
            await trip.context.step("card", decline)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(1):
                await trip._do("wallet", 5)
        await trip._do("invoice")

    await added("start")
    await asyncio.gather(pay(), trip._do("pack"))
    await added("end")
    await trip.context.approval("ship")
    await trip._do("mail")


@pytest.mark.parametrize("tries", [1, 2])
@pytest.mark.parametrize("added_at", ["start", "task", "end"])
@simulated()
async def test_the_run_fails_and_its_retry_keeps_the_past(added_at: str, tries: int) -> None:
    """With two tries, the step fails for good only in a later activation."""
    use(order)
    async with cluster(1, hosts=[MODULE]) as c:
        started = await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(10)
        assert sorted(acts) == ["card", "invoice", "pack", "wallet"]
        acts.clear()
        for _ in range(4):
            await deploy(c, partial(order, added_at=added_at, is_up=False, tries=tries))
        assert await RunHandle(c.ref(Trip, 1).lenient, started.id).status() == "failed"

        await deploy(c, partial(order, added_at=added_at))
        run = RunHandle(c.ref(Trip, 1).lenient, started.id)
        await operate(c, "retry sent", [started.id])
        await asyncio.sleep(45)
        await run.approve("ship")
        await asyncio.sleep(5)
        assert acts == ["crm", "mail"]


@simulated()
async def test_a_recorded_failure_that_the_code_no_longer_catches_blocks_the_run() -> None:
    async def script(trip: Trip, *caught: type[Exception]) -> None:
        with contextlib.suppress(*caught):
            await trip.context.step("card", decline)
        await trip._do("invoice")
        await trip._wait("end")

    use(lambda trip: script(trip, PermissionError))
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(10)
        await deploy(c, script)
        assert [run.status async for run in c.runs(Trip)] == ["blocked"]
