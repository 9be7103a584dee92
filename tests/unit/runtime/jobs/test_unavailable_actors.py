"""A job that meets an unavailable actor is repeated with growing pauses, using no try, until its call's timeout."""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import Actor, Backoff, Labels, Unreachable, current_job, current_run, job, own_node, using
from ringcast.testing import Cluster, cluster, simulated
from tests.job_paths import job_path as job_path

clusters: list[Cluster] = []
began: list[float] = []
numbers: list[int] = []


@pytest.fixture(autouse=True)
def _forget() -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    yield
    for record in (clusters, began, numbers):
        record.clear()


class Printer(Actor, name="unavailable.Printer", placement=Labels(printer="1")):
    async def print(self) -> str:
        return "printed"


def note_run() -> None:
    this = current_job()
    assert this is not None
    began.append(clusters[0].now)
    numbers.append(this.attempt)


@job(name="unavailable.with_async")
async def with_async(seconds: float | None) -> str:
    note_run()
    return await using(current_run().context.ref(Printer, 1), timeout=seconds).print()


@job(name="unavailable.with_plain")
def with_plain(seconds: float | None) -> str:
    note_run()
    node = own_node()
    return node.call(using(node.ref(Printer, 1), timeout=seconds).print)


@job(name="unavailable.twice", tries=2, backoff=Backoff(first=100, limit=100))
async def twice() -> str:
    note_run()
    return await using(current_run().context.ref(Printer, 1), timeout=5).print()


both_kinds = pytest.mark.parametrize("function", [with_async, with_plain], ids=["async", "plain"])


@both_kinds
@simulated
async def test_the_pauses_double_up_to_half_a_minute_and_use_no_try(function: Any) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        clusters.append(c)
        handle = await c.enqueue(function, None)
        await asyncio.sleep(120)
        pauses = [later - earlier for earlier, later in itertools.pairwise(began)]
        expected = [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 12.8, 25.6, 30, 30]
        assert pauses == pytest.approx(expected, abs=0.5)
        await c.add(labels={"printer": "1"})
        assert await handle.result() == "printed"
        assert set(numbers) == {1}


@both_kinds
@simulated
async def test_the_timeout_of_the_call_fails_the_job(function: Any) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        clusters.append(c)
        handle = await c.enqueue(function, 2)
        with pytest.raises(Unreachable):
            await handle.result(10)
        assert 2 <= began[-1] - began[0] < 4


@pytest.mark.parametrize("ending", ["leave", "kill"])
@simulated
async def test_pauses_and_timeout_outlast_the_node(ending: str) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        clusters.append(c)
        await c.enqueue(with_async, 45)
        await asyncio.sleep(15)
        await getattr(c, ending)(0)
        await c.start(0)
        await asyncio.sleep(50)
        assert [found.status async for found in c.runs(with_async)] == ["failed"]
        assert len(began) == 10
        assert 45 <= began[-1] - began[0] < 60


@simulated
async def test_the_call_of_a_further_attempt_gets_its_whole_timeout() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        clusters.append(c)
        handle = await c.enqueue(twice)
        await c.until(lambda: 2 in numbers, 200, "the second attempt begins")
        await c.add(labels={"printer": "1"})
        assert await handle.result() == "printed"
        assert numbers.count(2) > 1
