"""Many asks on a closed connection fail in slices, and none is repeated once its time is over."""

from __future__ import annotations

import asyncio

import pytest

from ringcast import MAYBE_EXECUTED, Actor, CallError, CallTimeout, Unreachable, handler, submit, tell, using
from ringcast.runtime.flow.slices import TASKS_PER_SLICE
from ringcast.testing import cluster, simulated
from tests.unit.runtime.places import REMOTE, Place, raised
from tests.unit.runtime.simulated_places import in_virtual_time

COUNT = 5 * TASKS_PER_SLICE


class Sleeper(Actor):
    async def sleep(self, seconds: float) -> float:
        await asyncio.sleep(seconds)
        return seconds


async def interrupted_calls(place: Place) -> list[asyncio.Task[float]]:
    calls = [submit(place.node.ref(Sleeper, key).sleep, 2) for key in range(COUNT)]
    await asyncio.sleep(1)
    link = place.node._parts.peers.links[place.owner.id]
    assert link.connection is not None
    link.down(link.connection, "closed by the test")
    assert COUNT / 2 < place.node.stats()["calls_pending"] < COUNT
    return calls


@in_virtual_time(REMOTE)
async def test_all_fail_except_a_cancelled_call_and_a_new_one(place: Place) -> None:
    *calls, cancelled = await interrupted_calls(place)
    cancelled.cancel()
    assert await place.node.ref(Sleeper, "new").sleep(0) == 0
    for call in calls:
        error = await raised(call)
        assert isinstance(error, Unreachable)
        assert error.certainty == MAYBE_EXECUTED
    assert cancelled.cancelled()
    assert place.node.stats()["calls_pending"] == 0


@in_virtual_time(REMOTE)
async def test_all_fail_if_the_node_leaves_meanwhile(place: Place) -> None:
    calls = await interrupted_calls(place)
    await place.node.leave()
    for call in calls:
        error = await raised(call)
        assert isinstance(error, CallError)
        assert error.certainty == MAYBE_EXECUTED


class Reader(Actor):
    def __init__(self) -> None:
        self.reads = 0

    @handler(read_only=True)
    async def read(self) -> None:
        self.reads += 1
        await asyncio.sleep(10)

    async def count(self) -> int:
        return self.reads

    async def block(self) -> None:
        await asyncio.sleep(2.2)


@simulated
async def test_a_read_whose_time_is_over_is_not_repeated() -> None:
    async with cluster(3) as c:
        reader = next(ref for key in range(99) if c.owner(ref := c.node(0).ref(Reader, key)) is c.node(1))
        reading = asyncio.ensure_future(using(reader, timeout=0.5).read())
        await asyncio.sleep(0.1)
        await c.pause(0)
        await c.reset(0, 1)
        await asyncio.sleep(0.8)
        await c.resume(0)
        with pytest.raises(CallTimeout):
            await reading
        assert await reader.count() == 1


@pytest.mark.parametrize("ahead", [0, 20])
@simulated
async def test_no_attempt_of_a_repeated_read_starts_after_it_has_timed_out(ahead: int) -> None:
    async with cluster(3) as c:
        reader = next(ref for key in range(99) if c.owner(ref := c.node(0).ref(Reader, key)) is c.node(1))
        await tell(reader.block)
        for _ in range(ahead):
            await tell(reader.count)
        reading = asyncio.ensure_future(using(reader, timeout=2).read())
        for _ in range(2):
            await asyncio.sleep(0.5)
            await c.reset(0, 1)
        with pytest.raises(CallTimeout):
            await reading
        await asyncio.sleep(1)
        assert await reader.count() == 0


@simulated
async def test_a_repeated_read_expires_in_time_even_if_no_cancel_arrives() -> None:
    async with cluster(3) as c:
        reader = next(ref for key in range(99) if c.owner(ref := c.node(0).ref(Reader, key)) is c.node(1))
        await tell(reader.block)
        reading = asyncio.ensure_future(using(reader, timeout=2).read())
        await asyncio.sleep(1)
        await c.reset(0, 1)
        await asyncio.sleep(0.7)
        await c.cut(0, 1)
        with pytest.raises(CallTimeout):
            await reading
        await asyncio.sleep(0.3)
        await c.heal()
        assert await reader.count() == 0
