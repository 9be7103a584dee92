"""A handler that swallows its own eviction cannot freeze the node, and one that unwinds many steps is left alone."""

from __future__ import annotations

import asyncio
import contextlib
import itertools

from ringcast import start
from ringcast.testing import cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, log_entries, use


@simulated()
async def test_a_loop_that_catches_everything_is_stopped_and_its_run_goes_on() -> None:
    async def script(trip: Trip) -> None:
        for number in itertools.count():
            with contextlib.suppress(BaseException):
                await trip._do(f"poll {number}")
                await trip.context.sleep(600, name=f"pause {number}")

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(700)
        assert (acts, len(log_entries(c, "a workflow swallows"))) == (["poll 0", "poll 1"], 2)


@simulated()
async def test_a_stack_of_compensations_unwinds() -> None:
    unwound: list[bool] = []

    async def script(trip: Trip) -> None:
        async with contextlib.AsyncExitStack() as stack:
            stack.callback(unwound.append, True)
            for number in range(600):
                stack.push_async_callback(trip._do, f"undo {number}")
            await trip._wait("never")

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await start(c.ref(Trip, 1).lenient)
        await asyncio.sleep(30)
        assert (unwound, acts, log_entries(c, "a workflow swallows")) == ([True], [], [])
