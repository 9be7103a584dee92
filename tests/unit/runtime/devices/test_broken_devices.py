"""A broken device fails no backlog, no retry waits for a device that actors hold, and waiting jobs keep priorities."""

from __future__ import annotations

import asyncio
import os
import time
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import Actor, Concurrency, Device, Node, NodeConfig, job, props, task
from ringcast.runtime.jobs.ledger.holders import PATIENCE
from ringcast.runtime.reports.device_attention import of_resting_devices
from ringcast.runtime.tasks.scheduling.device_rests import DevicePlace, DeviceRests
from ringcast.testing import Cluster, cluster, simulated

GPU = Device("gpu")

broken: set[str] = set()
calls: list[tuple[object, str]] = []


@pytest.fixture(autouse=True)
def _break_one() -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    broken.add("0")
    yield
    broken.clear()
    calls.clear()


@task
def embed(item: object, seconds: float = 2) -> None:
    calls.append((item, os.environ["RINGCAST_DEVICE"]))
    if os.environ["RINGCAST_DEVICE"] in broken:
        raise RuntimeError("CUDA error")
    time.sleep(seconds)


@task
def other() -> str:
    return os.environ["RINGCAST_DEVICE"]


@job(name="broken.transcribe", placement=GPU, tries=2)
def transcribe(item: object) -> None:
    embed(item)


@job(name="broken.limited", placement=GPU, concurrency=Concurrency(10, priority="urgency"))
def limited(item: object, urgency: int) -> None:
    embed(item)


@job(name="broken.unlimited", placement=GPU, concurrency=Concurrency(None, priority="urgency"))
def unlimited(item: object, urgency: int) -> None:
    embed(item)


class Model(Actor, name="broken.Model"):
    async def device(self) -> str | None:
        return self.context.device


async def start_machines(c: Cluster, *machines: str) -> None:
    """Start a node for each text, whose characters are the ids of its GPUs."""
    for ids in machines:
        await c.add(devices={f"gpu:{id}": 1 for id in ids})
    await c.settled()


async def failures_of(c: Cluster, count: int, **options: Any) -> int:
    async def submit(node: Node) -> list[Any]:
        tasks = node.tasks(on=GPU, **options)
        return await asyncio.gather(*(tasks.submit(embed, item) for item in range(count)), return_exceptions=True)

    return sum(outcome is not None for outcome in await c.node(0).run(submit))


async def findings_of(c: Cluster) -> list[str]:
    async def find(node: Any) -> list[str]:
        report: Any = {"id": "one", "devices": node._parts.host.devices.rows()}
        return [one["what"] for one in of_resting_devices([report])]

    return [what for node in c.running for what in await node.run(find)]


@pytest.mark.parametrize("machines", [("1", "2", "0"), ("0", "1"), ("01",)])
@simulated
async def test_a_broken_device_rests_for_that_function_until_it_works_again(machines: tuple[str, ...]) -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, *machines)
        assert await failures_of(c, 20) == 3
        [what] = await findings_of(c)
        assert "embed keeps failing on gpu:0" in what
        both = c.node(0).run(lambda node: node.tasks(on=Device("gpu", count=len(machines[0]))).submit(other))
        await asyncio.wait_for(both, 5)

        broken.clear()
        await asyncio.sleep(60)
        calls.clear()
        assert await failures_of(c, 6) == 0
        assert "0" in {device for _, device in calls}
        assert await findings_of(c) == []


@simulated
async def test_retries_save_the_whole_backlog() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, "1", "2", "0")
        assert await failures_of(c, 20, retry_on=RuntimeError, retries=1) == 0


@pytest.mark.parametrize("machines", [("0",), ("0", "1")])
@simulated
async def test_nothing_rests_if_the_function_fails_everywhere(machines: tuple[str, ...]) -> None:
    broken.add("1")
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, *machines)
        began = c.now
        assert await failures_of(c, 12) == 12
        assert c.now - began < 10
        assert await findings_of(c) == []


@simulated
async def test_a_rest_ends_when_the_healthy_node_is_gone() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, "0", "1")
        assert await failures_of(c, 6) == 3
        broken.clear()
        await c.leave(1)
        assert await asyncio.wait_for(failures_of(c, 1), 10) == 0


def test_rests_grow_and_each_ends_with_one_task() -> None:
    rests = DeviceRests()
    bad = DevicePlace("a", ("gpu:0",))
    good = DevicePlace("b", ("gpu:0",))
    now = 0.0
    for _ in range(2):
        rests.count("f", bad, now, has_failed=True)
    for seconds in (60, 240, 600, 600):
        rests.count("f", bad, now, has_failed=True)
        rests.count("f", good, now, has_failed=False)
        assert rests.rest("f", bad, [], now) == (seconds, True)
        now += seconds
        assert rests.rest("f", bad, [good], now) is None


@pytest.mark.parametrize("kind", ["task", "job"])
@simulated
async def test_a_retry_does_not_keep_waiting_for_a_device_that_an_actor_holds(kind: str) -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, "1")
        model = await c.node(0).run(lambda node: node.spawn(props(Model), "model", on=GPU))
        assert await c.node(0).run(lambda _: model.device()) == "1"
        await start_machines(c, "0")
        if kind == "task":
            assert await asyncio.wait_for(failures_of(c, 1, retry_on=RuntimeError, retries=1), 10) == 1
        else:
            with pytest.raises(RuntimeError, match="CUDA"):
                await (await c.enqueue(transcribe, 0)).result(PATIENCE + 5)
        assert calls == [(0, "0")] * 2


@simulated
async def test_the_retries_of_jobs_wait_for_the_busy_healthy_devices() -> None:
    async with cluster(0, hosts=[__name__]) as c:
        await start_machines(c, "1", "2", "0")
        for handle in [await c.enqueue(transcribe, item) for item in range(20)]:
            await handle.result(120)
        assert "0" in {device for _, device in calls}


@pytest.mark.parametrize("function", [limited, unlimited], ids=["with a limit", "without"])
@simulated
async def test_an_urgent_job_overtakes_those_that_wait_for_a_device(function: Any) -> None:
    async with cluster(0, hosts=[__name__], config=NodeConfig(job_workers=16, drain_timeout=3)) as c:
        await start_machines(c, "1")
        for item in range(14):
            await c.enqueue(function, item, 0)
        await asyncio.sleep(1)
        await (await c.enqueue(function, "urgent", 9)).result()
        assert [item for item, _ in calls].index("urgent") <= 2
