"""A run that waits for a slot holds up only the steps inside that block, and counts as waiting."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import pytest

from ringcast import RunCancelled, RunHandle, start, using
from ringcast.testing import Cluster, cluster, run, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, use


async def begin(c: Cluster, key: int) -> None:
    await start(using(c.ref(Trip, key), idempotency_key="k").strict)


def handle(c: Cluster, key: int) -> RunHandle[Any]:
    return RunHandle(c.ref(Trip, key).strict, "k")


async def lock_waits(c: Cluster, key: int) -> list[tuple[str, str]]:
    return [(step.name, step.status) for step in await handle(c, key).steps() if step.kind == "lock"]


async def restart_with_a_rival(c: Cluster, is_taken: asyncio.Event) -> asyncio.Future[int]:
    """Restart the node, and hold the slot for a minute. The future gives that holder's fence."""

    async def hold(node: Any) -> int:
        async with node.semaphore("s", 1) as fence:
            is_taken.set()
            return int(await asyncio.sleep(60, fence))

    await c.leave(0)
    is_taken.clear()
    await c.start(0)
    return asyncio.ensure_future(c.node(0).run(hold))


@pytest.mark.parametrize("has_sibling", [False, True])
@pytest.mark.parametrize("is_cancelled", [False, True])
@simulated()
async def test_only_the_block_waits_if_it_ignores_its_fence(has_sibling: bool, is_cancelled: bool) -> None:
    is_taken = asyncio.Event()
    is_taken.set()

    async def sibling(trip: Trip) -> None:
        await trip._wait("go on")
        await trip._do("sibling")

    async def script(trip: Trip) -> None:
        await is_taken.wait()
        others = [asyncio.create_task(sibling(trip))] if has_sibling else []
        async with trip.context.semaphore("s", 1):
            await trip._do("first")
            await trip._wait("go")
            await trip._do("second")
        await asyncio.gather(*others)

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await begin(c, 1)
        await asyncio.sleep(1)
        rival = await restart_with_a_rival(c, is_taken)
        await c.ref(Trip, 1).note("go")
        await c.ref(Trip, 1).note("go on")
        await asyncio.sleep(10)
        assert acts == ["first", "sibling"][: 1 + has_sibling]
        assert await handle(c, 1).status() == "waiting"
        assert await lock_waits(c, 1) == [("semaphore 's' 1 again", "waiting")]
        if is_cancelled:
            await handle(c, 1).cancel()
            with pytest.raises(RunCancelled):
                await handle(c, 1).result(5)
        await rival
        await asyncio.sleep(1)
        assert ("second" in acts) != is_cancelled
        assert await lock_waits(c, 1) == []


@pytest.mark.parametrize("sibling_has_lock", [False, True])
@simulated()
async def test_whatever_the_handler_computes_from_a_fence_is_new(sibling_has_lock: bool) -> None:
    headers: list[str] = []
    is_taken = asyncio.Event()
    is_taken.set()

    async def sibling(trip: Trip) -> None:
        async with trip.context.lock("l") if sibling_has_lock else contextlib.nullcontext():
            await trip._wait("go on")

    async def writer(trip: Trip) -> None:
        await trip._do("first", 0.5)
        async with trip.context.semaphore("s", 1) as fence:
            await trip._wait("go")
            await trip.context.step("write", headers.append, hex(fence))

    async def script(trip: Trip) -> None:
        await is_taken.wait()
        await asyncio.gather(sibling(trip), writer(trip))

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await begin(c, 1)
        await asyncio.sleep(2)
        rival = await restart_with_a_rival(c, is_taken)
        await c.ref(Trip, 1).note("go")
        await c.ref(Trip, 1).note("go on")
        rivals_fence = await rival
        await handle(c, 1).result(60)
        assert [int(header, 16) > rivals_fence for header in headers] == [True]
        assert acts == ["first"]


@pytest.mark.parametrize("seed", [3, *[pytest.param(seed, marks=pytest.mark.slow) for seed in range(4, 8)]])
def test_a_deployment_does_not_deadlock_runs_that_need_several_fences(seed: int) -> None:
    async def copy(trip: Trip, file: int) -> None:
        async with trip.context.semaphore("s", 5) as fence:
            await trip.context.step(f"copy {file}", asyncio.sleep, 5 + file % 4, str(fence))

    async def main() -> None:
        async with cluster(3, hosts=[MODULE]) as c:
            await c.degrade_store(delay=0.005)
            for key in range(6):
                await begin(c, key)
            for index in range(3):
                await asyncio.sleep(3)
                await c.leave(index)
                await c.start(index)
                await c.settled()
            await asyncio.gather(*(handle(c, key).result(300) for key in range(6)))

    async def script(trip: Trip) -> object:
        return await asyncio.gather(*(copy(trip, file) for file in range(8)))

    use(script)
    run(main, seed)


@simulated()
async def test_crashes_count_only_against_the_run_that_has_the_slot() -> None:
    async def script(trip: Trip) -> None:
        async with trip.context.semaphore("s", 1):
            await trip._do(f"work {trip.context.key}", 1000)

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        for key in range(3):
            await begin(c, key)
        await asyncio.sleep(5)
        assert await lock_waits(c, 2) == [("semaphore 's' 1", "waiting")]
        for _ in range(7):
            await c.kill(0)
            await c.start(0)
            await asyncio.sleep(20)
        failed = [found.key async for found in c.runs(Trip, status="failed")]
        assert all(acts.count(f"work {key}") >= 6 for key in failed)


@simulated()
async def test_a_run_that_crashes_its_node_inside_the_block_is_still_dead_lettered() -> None:
    async def script(trip: Trip) -> None:
        async with trip.context.semaphore("s", 1):
            await trip._do("work", 1000)

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await begin(c, 1)
        for _ in range(7):
            await asyncio.sleep(20)
            await c.kill(0)
            await c.start(0)
        assert await handle(c, 1).status() == "failed"


@pytest.mark.parametrize("gives_up", [False, True])
@simulated()
async def test_a_poll_for_the_status_waiting_does_not_end_at_a_lock(gives_up: bool) -> None:
    async def script(trip: Trip) -> None:
        patience = 5 if gives_up and trip.context.key == 1 else None
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(patience), trip.context.lock("stock"):
                await trip._do("reserve", 15)
        await trip.context.approval("ship", "May it leave?")

    async def approve_when_waiting(waiter: RunHandle[Any]) -> None:
        while await waiter.status() != "waiting":  # noqa: ASYNC110
            await asyncio.sleep(0.5)
        await waiter.approve("ship")

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await begin(c, 0)
        await asyncio.sleep(3)
        await begin(c, 1)
        await asyncio.wait_for(approve_when_waiting(handle(c, 1)), 60)
        await handle(c, 1).result(5)
