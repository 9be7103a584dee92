"""What a gap in the lease does to jobs and isolated objects, where the store decides which nodes serve."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from ringcast import CallTimeout, Node, job
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.isolation.devices import Driver, device_on
from tests.unit.runtime.isolation.test_isolated_objects import Camera, processes_of


@job
def export() -> None:
    time.sleep(100)


async def start_work(c: Cluster) -> list[Any]:
    """Give the only node a job, an isolated object and a peer. Return its two processes."""
    await c.enqueue(export)
    await asyncio.sleep(1)
    await c.add()
    cameras = (c.ref(Camera, key) for key in range(30))
    await next(camera for camera in cameras if c.owner(camera) is c.node(0)).expose(0)
    await asyncio.sleep(5)
    processes = processes_of(c.node(0))
    assert len(processes) == 2
    return processes


@simulated
async def test_the_survivor_of_two_replicas_keeps_its_processes() -> None:
    async with cluster(1, split_brain="store") as c:
        processes = await start_work(c)
        await c.power_off(1)
        await asyncio.sleep(15)
        assert processes_of(c.node(0)) == processes


@simulated
async def test_processes_outlast_a_restart_of_the_store_but_not_a_long_outage() -> None:
    async with cluster(1, split_brain="store") as c:
        processes = await start_work(c)
        await c.cut_store(0, 1)
        await asyncio.sleep(12)
        await c.heal_store()
        await asyncio.sleep(10)
        assert processes_of(c.node(0)) == processes

        await c.cut_store(0, 1)
        await asyncio.sleep(21)
        assert not processes_of(c.node(0))
        await c.heal_store()


@simulated
async def test_a_suspension_does_not_count_towards_the_call_timeout() -> None:
    async def seconds_until_timeout(node: Node) -> float:
        device = await device_on(node)
        driver = await device.context.isolate(Driver, call_timeout=6.5)
        began = time.monotonic()
        with pytest.raises(CallTimeout):
            await driver.call(Driver.note, 0, after=100)
        return time.monotonic() - began

    async with cluster(1, split_brain="store") as c:
        calling = asyncio.create_task(c.node(0).run(seconds_until_timeout))
        await asyncio.sleep(1)
        await c.cut_store(0)
        await c.until(lambda: not c.node(0).has_lease, 10, "the lease expires")
        expired = c.now
        await asyncio.sleep(3)
        await c.heal_store()
        await c.until(lambda: c.node(0).has_lease, 10, "the lease returns")
        gap = c.now - expired
        assert await calling == pytest.approx(6.5 + gap, abs=0.3)
