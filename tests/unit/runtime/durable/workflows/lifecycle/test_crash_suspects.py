"""Runs that have shared several crashes are resumed one at a time, but never wait for each other indefinitely."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import RunHandle, start, using
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, use


async def endless_step(trip: Trip) -> None:
    await trip._do(str(trip.context.key), 9999)


async def start_suspects(c: Cluster, count: int) -> None:
    """Start a run on each of `count` actors, and crash their node three times."""
    for key in range(count):
        await start(using(c.ref(Trip, key), idempotency_key="run").lenient)
    for _ in range(3):
        await c.until(lambda: len(acts) == count, 60, "all are running")
        await c.kill(0)
        acts.clear()
        await c.start(0)


@pytest.mark.parametrize(("actors", "crashes_after"), [(4, 5), pytest.param(1, 100, marks=pytest.mark.slow)])
@simulated
async def test_only_the_run_that_crashes_its_node_fails(actors: int, crashes_after: float) -> None:
    crashes: list[int] = []

    async def convert(number: int) -> None:
        await asyncio.sleep(crashes_after)
        if number == 0:
            crashes.append(number)
        await asyncio.sleep(15)

    async def script(trip: Trip, number: int) -> None:
        await trip.context.step("convert", convert, number)

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        for number in range(4):
            await start(using(c.ref(Trip, number % actors), idempotency_key=str(number)).lenient, number)
        while [found async for found in c.runs(Trip, "running")]:
            await asyncio.sleep(2)
            if crashes:
                crashes.clear()
                await c.kill(0)
                await c.start(0)
        assert [found.id async for found in c.runs(Trip, "failed")] == ["0"]
        assert len([found async for found in c.runs(Trip, "done")]) == 3


@pytest.mark.parametrize(("count", "limit"), [(2, 45), pytest.param(20, 320, marks=pytest.mark.slow)])
@simulated
async def test_suspects_whose_steps_never_end_alone_are_all_resumed(count: int, limit: float) -> None:
    use(endless_step)
    async with cluster(1, hosts=[MODULE]) as c:
        await start_suspects(c, count)
        await asyncio.sleep(20)
        assert len(acts) == 1
        await asyncio.sleep(limit - 20)
        assert len(acts) == count


@pytest.mark.parametrize("force", [False, True])
@simulated
async def test_a_suspect_can_be_cancelled_while_it_waits(force: bool) -> None:
    use(endless_step)
    async with cluster(1, hosts=[MODULE]) as c:
        await start_suspects(c, 2)
        await asyncio.sleep(10)
        [running] = acts
        waiting = RunHandle(c.ref(Trip, 1 - int(running)).lenient, "run")
        await waiting.cancel(force=force)
        await asyncio.sleep(8)
        assert (await waiting.status(), acts) == ("cancelled", [running])


@simulated
async def test_a_suspect_that_is_stopped_while_it_waits_keeps_its_crashes() -> None:
    """Each crash is followed by an orderly restart, which ends the activation before the run is resumed."""
    use(endless_step)
    async with cluster(1, hosts=[MODULE]) as c:
        await start_suspects(c, 1)
        crashes = 3
        while crashes < 10 and not [found async for found in c.runs(Trip, "failed")]:
            await c.ref(Trip, 0).note("activated")
            await c.leave(0)
            await c.start(0)
            acts.clear()
            await asyncio.sleep(15)
            if acts:
                crashes += 1
                await c.kill(0)
                await c.start(0)
        assert crashes == 6
