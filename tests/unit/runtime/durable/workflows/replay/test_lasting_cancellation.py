"""A cancellation is not used up by code that catches it. Only an ``except`` or a ``finally`` can still take steps."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
from collections.abc import AsyncGenerator
from typing import Any

import pytest

from ringcast import RunCancelled, start
from ringcast.runtime.durable.workflows.history.format import cancellation_record, encode
from ringcast.runtime.durable.workflows.lifecycle import run_table
from ringcast.runtime.durable.workflows.replay import unwinding
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Script, Trip, acts, deploy, use


async def cancelled(script: Script) -> tuple[str | None, list[str]]:
    """Cancel a run in its first step, and restart its node a little later. Return its status and its steps."""
    use(script)
    async with cluster(1, hosts=[MODULE], replay=True) as c:
        run = await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(5)
        await run.cancel()
        await asyncio.sleep(60)
        return await run.status(), acts


@contextlib.asynccontextmanager
async def reserved(trip: Trip, name: str) -> AsyncGenerator[None]:
    await trip._do(f"reserve {name}")
    try:
        yield
    finally:
        await trip._do(f"release {name}")


async def mailing(trip: Trip, form: str = "plain") -> None:
    for number in range(3):
        with contextlib.suppress(Exception):
            if form == "task":
                await asyncio.gather(trip._do(f"mail {number}", 20))
            elif form == "condition":
                while not await trip._do(f"mail {number}", 20):
                    pass
            else:
                async with trip.context.lock("mail") if form == "lock" else contextlib.nullcontext():
                    await trip._do(f"mail {number}", 20)


@pytest.mark.parametrize("form", ["plain", "task", "lock", "condition"])
@simulated()
async def test_a_loop_that_catches_every_exception_stops_acting_and_its_finally_runs(form: str) -> None:
    async def script(trip: Trip) -> None:
        try:
            await mailing(trip, form)
        finally:
            await trip._do("close")
            await trip.context.sleep(1, name="settle")
            await asyncio.gather(trip._do("report"))

    assert await cancelled(script) == ("done", ["mail 0", "close", "report"])


def test_a_cancellation_lasts_if_the_event_loop_was_started_in_an_except() -> None:
    @simulated()
    async def main() -> None:
        assert await cancelled(mailing) == ("done", ["mail 0"])

    try:
        asyncio.get_running_loop()
    except RuntimeError:
        main()


@simulated()
async def test_a_context_manager_cleans_up_but_none_is_entered() -> None:
    async def script(trip: Trip) -> None:
        async with reserved(trip, "a"):
            await mailing(trip)
        async with reserved(trip, "b"), reserved(trip, "c"):
            await trip._do("next")

    assert await cancelled(script) == ("cancelled", ["reserve a", "mail 0", "release a"])


@simulated()
async def test_a_saga_compensates_in_any_except_and_may_return() -> None:
    async def script(trip: Trip) -> str:
        try:
            async with trip.context.lock("order"):
                try:
                    await trip._do("ship", 20)
                except Exception:
                    await trip._do("refund")
                    return "refunded"
        finally:
            await trip._do("tidy")
        return "shipped"

    assert await cancelled(script) == ("done", ["ship", "refund", "tidy"])


@pytest.mark.parametrize("form", ["step", "task", "round"])
@simulated()
async def test_an_endless_loop_ends(form: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(trip: Trip) -> None:
        try:
            for number in itertools.count():
                with contextlib.suppress(Exception):
                    if form == "round" and number:
                        await trip.context.continue_as_new()
                    step = trip._do(f"poll {number}", 20)
                    await (asyncio.create_task(step) if form == "task" else step)
        finally:
            await trip._do("close")

    monkeypatch.setattr(unwinding, "REFUSALS_MAX", 5)
    assert await cancelled(script) == ("cancelled", ["poll 0", "close"])


@simulated()
async def test_a_stored_cancellation_keeps_its_rule(monkeypatch: pytest.MonkeyPatch) -> None:
    def as_in_0_11(number: int, request: Any) -> object:
        return cancellation_record(number, request)._replace(outcome=encode((*request, True)))

    async def script(trip: Trip) -> None:
        with contextlib.suppress(RunCancelled):
            await trip._do("ship", 20)
        await trip._wait("wake")
        await trip._do("refund")

    monkeypatch.setattr(run_table, "cancellation_record", as_in_0_11)
    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        run = await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(5)
        await run.cancel()
        await deploy(c, script)
        assert ([found.status async for found in c.runs(Trip)], acts) == (["done"], ["ship", "refund"])
