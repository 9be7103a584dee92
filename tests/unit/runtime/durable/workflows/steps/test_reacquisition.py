"""A run that waits for a slot holds up only the steps inside that block, and counts as waiting."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass
from functools import partial
from typing import Any, NamedTuple

import msgspec
import pydantic
import pytest

from ringcast import RunCancelled, RunHandle, start, using
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.durable.workflows.trips import MODULE, Trip, acts, log_entries, use


@dataclass(frozen=True, slots=True)
class Write:
    fence: int


class WriteModel(pydantic.BaseModel, frozen=True):
    fence: int


class WriteStruct(msgspec.Struct, frozen=True):
    fence: int


class WriteTuple(NamedTuple):
    fence: int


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
async def test_only_the_block_waits_and_its_steps_get_the_new_fence(has_sibling: bool, is_cancelled: bool) -> None:
    fences: list[int] = []
    is_taken = asyncio.Event()
    is_taken.set()

    def write(request: Any) -> None:
        fences.append(request.fence)

    async def sibling(trip: Trip) -> None:
        await trip._wait("go on")
        await trip._do("sibling")

    async def script(trip: Trip) -> None:
        await is_taken.wait()
        step = trip.context.step
        others = [asyncio.create_task(sibling(trip))] if has_sibling else []
        async with trip.context.semaphore("s", 1) as fence:
            await trip._do("first")
            await trip._wait("go")
            headers = {"fence": fence}
            await asyncio.gather(
                step("argument", fences.append, fence),
                step("nested", partial(fences.extend, [fence])),
                step("closure", lambda: fences.append(fence)),
                step("enclosed", lambda: fences.append(headers["fence"])),
                step("default", lambda bound=fence: fences.append(bound)),
                step("text", len, f"fence={fence}"),
                *[step(cls.__name__, write, cls(fence=fence)) for cls in (Write, WriteModel, WriteStruct, WriteTuple)],
            )
        await asyncio.gather(*others)

    use(script)
    async with cluster(1, hosts=[MODULE]) as c:
        await begin(c, 1)
        await asyncio.sleep(1)
        rival = await restart_with_a_rival(c, is_taken)
        await c.ref(Trip, 1).note("go")
        await c.ref(Trip, 1).note("go on")
        await asyncio.sleep(10)
        assert (acts, fences) == (["first", "sibling"][: 1 + has_sibling], [])
        assert await handle(c, 1).status() == "waiting"
        assert await lock_waits(c, 1) == [("semaphore 's' 1 again", "waiting")]
        if is_cancelled:
            await handle(c, 1).cancel()
            with pytest.raises(RunCancelled):
                await handle(c, 1).result(5)
        rivals_fence = await rival
        await asyncio.sleep(1)
        assert [fence > rivals_fence for fence in fences] == ([] if is_cancelled else [True] * 9)
        assert bool(log_entries(c, "a step gets a string with a fence")) == (has_sibling and not is_cancelled)
        assert await lock_waits(c, 1) == []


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
