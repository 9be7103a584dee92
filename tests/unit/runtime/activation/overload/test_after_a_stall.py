"""A stall or a burst makes a node time its turns. If it has capacity to spare, its callers hardly notice."""

from __future__ import annotations

import asyncio
import random
import time
import traceback
from contextvars import ContextVar

import pytest

from benchmarks.overload.goodput import Desk
from ringcast import Actor, CallTimeout, Node, WrongArguments, handler, tell, using
from ringcast.testing import cluster, simulated

USER = ContextVar("user", default="nobody")


class Diary(Actor):
    def __init__(self) -> None:
        self.entries: list[str] = []

    @handler(cancellable=True)
    async def write(self, entry: str, seconds: float) -> None:
        assert USER.get() == "nobody"
        USER.set(entry)
        try:
            await asyncio.create_task(asyncio.sleep(seconds))
        finally:
            self.entries.append(USER.get())

    async def give_up(self) -> None:
        try:
            async with asyncio.timeout(0.01):
                await asyncio.Event().wait()
        except TimeoutError:
            raise LookupError from None

    async def read(self) -> list[str]:
        return self.entries

    async def is_timed(self) -> bool:
        await asyncio.sleep(0)
        return any(frame.filename.endswith("turn_costs.py") for frame in traceback.extract_stack())


async def stall(node: Node) -> None:
    """Block the loop once, as the garbage collector may, while some turns are suspended."""
    calls = asyncio.gather(*(using(node.ref(Desk, -key), timeout=1).read(0.15, 0) for key in range(1, 21)))
    await asyncio.sleep(0.05)
    block(0.1)
    await calls
    assert any([await node.ref(Diary, "probe").is_timed() for _ in range(2)])


def block(seconds: float) -> None:
    time.sleep(seconds)


async def burst(node: Node) -> None:
    """Keep the loop busy for half a second. The node then times its turns for five more."""
    await asyncio.gather(*(using(node.ref(Desk, -key), timeout=1).read(0, 0.01) for key in range(1, 51)))
    await asyncio.sleep(0.5)
    assert any([await node.ref(Diary, "probe").is_timed() for _ in range(2)])


@simulated
async def test_calls_start_at_once_soon_after_a_single_stall() -> None:
    async def calls(node: Node) -> None:
        await stall(node)
        await asyncio.sleep(0.3)
        await asyncio.gather(*(using(node.ref(Desk, key), timeout=1).serve(0.9, 0) for key in range(300)))

    async with cluster(1) as c:
        await c.node(0).run(calls)


@simulated
async def test_a_fan_out_that_only_waits_is_not_paced_after_a_burst() -> None:
    async def calls(node: Node) -> None:
        await burst(node)
        await asyncio.gather(*(using(node.ref(Desk, key), timeout=1).serve(0.9, 0) for key in range(300)))

    async with cluster(1) as c:
        await c.node(0).run(calls)


@simulated
async def test_long_polls_are_not_paced_by_a_few_calls_that_computed() -> None:
    async def calls(node: Node) -> None:
        await burst(node)
        for _ in range(3):
            await node.ref(Desk, 0).serve(0.01, 0.1)
        await asyncio.gather(*(node.ref(Desk, key).serve(25, 0) for key in range(300)))

    async with cluster(1) as c:
        await c.node(0).run(calls)


@simulated
async def test_timed_turns_keep_their_order_context_cancellation_and_errors() -> None:
    async def calls(node: Node) -> None:
        await burst(node)
        diary = node.ref(Diary, 1)
        for _ in range(2):  # the first call of a handler may skip the queue, and is not timed
            await tell(diary.write, "told", 0.01)
            with pytest.raises(CallTimeout):
                await using(diary, timeout=0.2).write("cancelled", 60)
            with pytest.raises(LookupError) as raised:
                await diary.give_up()
            assert "in give_up" in "".join(traceback.format_exception(raised.value))
        with pytest.raises(WrongArguments):
            await diary.write()  # type: ignore[call-arg]
        assert await diary.read() == ["told", "cancelled"] * 2

    async with cluster(1) as c:
        await c.node(0).run(calls)


@simulated
async def test_uneven_calls_at_nine_tenths_of_the_capacity_are_all_answered() -> None:
    async def call(node: Node, key: int, arrival: float, cost: float) -> None:
        await asyncio.sleep(arrival)
        await using(node.ref(Desk, key), timeout=1).serve(0.1, cost)

    async def calls(node: Node) -> None:
        rng = random.Random(1)
        arrival = 0.0
        async with asyncio.TaskGroup() as callers:
            for key in range(1000):
                arrival += rng.expovariate(90)
                callers.create_task(call(node, key, arrival, cost=rng.expovariate(100)))

    async with cluster(1) as c:
        await c.node(0).run(calls)
