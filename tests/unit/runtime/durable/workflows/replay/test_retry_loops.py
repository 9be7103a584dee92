"""A block that only pauses does not outlast cancellations as a compensation does."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable
from typing import Any

import pytest

from ringcast import RunCancelled, RunHandle, start
from ringcast.runtime.durable.workflows.history.format import cancellation_record, encode
from ringcast.runtime.durable.workflows.lifecycle import run_table
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, deploy, use


async def retry(trip: Trip, what: str = "send", pause: int = 30, form: str = "plain") -> None:
    for attempt in range(4):
        try:
            async with trip.context.lock(what) if form == "lock" else contextlib.nullcontext():
                step = trip._do(f"{what} {attempt}", 20)
                await (asyncio.create_task(step) if form == "task" else step)
            return
        except Exception:
            if form == "timer":
                await asyncio.sleep(pause)
            else:
                await trip.context.sleep(pause, name=f"{what} pause {attempt}")


async def cancel(c: Cluster, times: int) -> RunHandle[Any]:
    run = await start(c.ref(Trip, 1).strict)
    for _ in range(times):
        await asyncio.sleep(5)
        await run.cancel()
    await asyncio.sleep(130)
    return run


@pytest.mark.parametrize("form", ["plain", "task", "lock", "timer"])
@simulated()
async def test_a_second_cancellation_ends_the_loop_and_the_run_still_compensates(form: str) -> None:
    async def script(trip: Trip) -> None:
        try:
            await retry(trip, form=form)
            await trip._do("next")
        except RunCancelled:
            await trip._do("refund")
            await trip.context.sleep(1, name="settle")
            await trip._do("apologise")
            raise

    use(script)
    async with cluster(1, hosts=[MODULE], replay=True) as c:
        run = await cancel(c, 2)
        assert (await run.status(), acts) == ("cancelled", ["send 0", "refund", "apologise"])


@simulated()
async def test_one_cancellation_ends_the_loop() -> None:
    use(retry)
    async with cluster(1, hosts=[MODULE]) as c:
        run = await cancel(c, 1)
        assert (await run.status(), acts) == ("cancelled", ["send 0"])


@simulated()
async def test_no_branch_acts_while_the_run_is_held_for_a_pause() -> None:
    async def script(trip: Trip) -> object:
        report: Awaitable[object] = trip._do("report", 20)
        return await asyncio.gather(report, retry(trip, "mail", 2), retry(trip, "text", 30))

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        run = await cancel(c, 1)
        assert (await run.status(), acts) == ("cancelled", ["report", "mail 0", "text 0"])


@simulated()
async def test_a_run_that_release_0_5_has_cancelled_replays_as_before(monkeypatch: pytest.MonkeyPatch) -> None:
    def as_before(number: int, request: Any) -> object:
        return cancellation_record(number, request)._replace(outcome=encode(request))

    async def script(trip: Trip) -> None:
        await retry(trip)
        await trip._wait("wake")
        await trip._do("last")

    monkeypatch.setattr(run_table, "cancellation_record", as_before)
    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await cancel(c, 2)
        await deploy(c, script)
        assert acts == ["send 0", "send 2", "last"]


async def work_with_grace_period(trip: Trip) -> None:
    try:
        await trip._do("work", 20)
    except RunCancelled:
        await trip.context.sleep(30, name="grace")


@pytest.mark.parametrize("has_siblings", [False, True])
@simulated()
async def test_a_later_compensation_may_begin_with_a_pause(has_siblings: bool) -> None:
    async def pay(trip: Trip) -> None:
        try:
            await work_with_grace_period(trip)
            await trip._do("next")
        finally:
            await trip.context.sleep(1, name="settle")
            await trip._do("refund")

    async def with_siblings(trip: Trip) -> None:
        await asyncio.gather(pay(trip), trip._do("report", 20), retry(trip, pause=60))

    use(with_siblings if has_siblings else pay)
    async with cluster(1, hosts=[MODULE], replay=True) as c:
        run = await cancel(c, 1 if has_siblings else 2)
        assert (await run.status(), acts[-1]) == ("cancelled", "refund")
        assert "next" not in acts


@simulated()
async def test_no_step_works_behind_the_blocks_that_have_caught_two_cancellations() -> None:
    async def script(trip: Trip) -> None:
        await work_with_grace_period(trip)
        with contextlib.suppress(RunCancelled):
            await trip._do("next")
        await trip._do("clean up")

    use(script)
    async with cluster(1, hosts=[MODULE], replay=True) as c:
        run = await cancel(c, 2)
        assert (await run.status(), acts) == ("cancelled", ["work"])


@simulated()
async def test_a_loop_that_gives_up_with_its_own_error_is_compensated() -> None:
    async def script(trip: Trip) -> None:
        try:
            await retry(trip, pause=10, form="timer")
            raise RuntimeError("no attempt has succeeded")
        except RuntimeError:
            await trip._do("refund")
            raise

    use(script)
    async with cluster(1, hosts=[MODULE], replay=True) as c:
        await cancel(c, 2)
        assert acts == ["send 0", "refund"]
