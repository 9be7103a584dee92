"""A job that meets an unavailable actor uses a try, unless its own node is leaving or cut off."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import (
    Actor,
    Backoff,
    DurableActor,
    Labels,
    Unreachable,
    current_job,
    current_run,
    handler,
    job,
    own_node,
    start,
)
from ringcast.testing import cluster, simulated

numbers: list[int] = []


@pytest.fixture(autouse=True)
def _forget() -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    yield
    numbers.clear()


class Printer(Actor, name="unavailable.Printer", placement=Labels(printer="1")):
    async def print(self) -> str:
        return "printed"


class Counter(Actor, name="unavailable.Counter"):
    async def count(self) -> None: ...


class Order(DurableActor[None], name="unavailable.Order"):
    def initial_state(self) -> None: ...

    @handler(resumable=True)
    async def confirm(self) -> str:
        return await self.context.step("print", self.context.ref(Printer, 1).print)


def note_run() -> None:
    this = current_job()
    assert this is not None
    numbers.append(this.attempt)


@job(name="unavailable.with_async")
async def with_async(seconds: float = 0) -> str:
    note_run()
    await asyncio.sleep(seconds)
    return await current_run().context.ref(Printer, 1).print()


@job(name="unavailable.with_plain")
def with_plain(seconds: float = 0) -> str:
    note_run()
    time.sleep(seconds)
    node = own_node()
    return node.call(node.ref(Printer, 1).print)


@job(name="unavailable.twice", tries=2, backoff=Backoff(first=100, limit=100))
async def twice() -> str:
    note_run()
    return await current_run().context.ref(Printer, 1).print()


@job(name="unavailable.busy", concurrency=None)
def busy(key: int) -> None:
    note_run()
    node = own_node()
    for step in range(20):
        node.call(node.ref(Counter, key + step).count)
        time.sleep(0.1)


both_kinds = pytest.mark.parametrize("function", [with_async, with_plain], ids=["async", "plain"])


@both_kinds
@simulated
async def test_a_job_with_one_try_runs_once_and_fails_with_the_cause(function: Any) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handle = await c.enqueue(function)
        await asyncio.sleep(60)
        assert numbers == [1]
        with pytest.raises(Unreachable, match="no member of the cluster hosts"):
            await handle.result(0)


@simulated
async def test_a_further_try_outlasts_the_outage() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handle = await c.enqueue(twice)
        await asyncio.sleep(5)
        await c.add(labels={"printer": "1"})
        assert await handle.result() == "printed"
        assert numbers == [1, 2]


@simulated
async def test_the_step_of_a_workflow_still_waits_for_the_actor() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        confirming = await start(c.ref(Order, 1).confirm)
        await asyncio.sleep(3)
        await c.add(labels={"printer": "1"})
        assert await confirming.result() == "printed"


@both_kinds
@simulated
async def test_an_actor_that_the_drain_of_the_jobs_node_has_taken_away_uses_no_try(function: Any) -> None:
    async with cluster(1, hosts=[__name__], labels={"printer": "1"}) as c:
        await c.add(hosts=[], labels={})
        await c.settled()
        handle = await c.enqueue(function, 3)
        await asyncio.sleep(1)
        await c.leave(0)
        await c.start(0)
        await c.settled()
        assert await c.job_handle(function, handle.id).result(60) == "printed"
        assert set(numbers) == {1}


@simulated
async def test_a_rollout_fails_no_job_that_has_one_try() -> None:
    async with cluster(3, hosts=[__name__]) as c:
        ids = [(await c.enqueue(busy, key)).id for key in range(30)]
        for number in range(3):
            await c.leave(number)
            await c.start(number)
            await c.settled()
        for id in ids:
            await c.job_handle(busy, id).result(60)
        assert numbers == [1] * 30
