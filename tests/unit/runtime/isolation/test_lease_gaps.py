"""What a gap in the lease does to jobs and isolated objects, where the store decides which nodes serve."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from ringcast import CallTimeout, Node, job
from ringcast.runtime.simulation.workers import VirtualDedicatedWorker
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.isolation.devices import Driver, device_on
from tests.unit.runtime.isolation.test_isolated_objects import Camera, processes_of


@job
def export() -> None:
    time.sleep(100)


@pytest.fixture
def signals(monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """Record when a node suspends or resumes a process, which has no effect on a simulated one."""
    sent: list[str] = []

    def suspend(worker: VirtualDedicatedWorker, is_suspended: bool) -> None:
        sent.append("suspend" if is_suspended else "resume")

    monkeypatch.setattr(VirtualDedicatedWorker, "suspend", suspend)
    return sent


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


@pytest.mark.parametrize("seconds_before_sleep", [0, 0.7])  # In one case, a rare check might be due by chance.
@simulated
async def test_processes_are_suspended_soon_after_their_machine_wakes_without_a_lease(
    seconds_before_sleep: float, signals: list[str]
) -> None:
    async with cluster(1, split_brain="store") as c:
        await start_work(c)
        await asyncio.sleep(seconds_before_sleep)
        await c.suspend(0)
        await c.until(lambda: len(c.node(1).members) == 1, 30, "the other node takes over")
        assert signals == []

        # The network is not back yet, so nobody tells the node that it has been replaced.
        await c.partition([0], [1])
        await c.cut_store(0)
        await c.resume(0)
        await asyncio.sleep(0.3)
        assert signals == ["suspend", "suspend"]
        await c.kill(0)


@simulated
async def test_a_lone_node_that_leaves_without_a_lease_does_not_resume_its_job(signals: list[str]) -> None:
    async with cluster(1, split_brain="store") as c:
        await c.enqueue(export)
        await asyncio.sleep(1)
        await c.cut_store(0)
        await c.until(lambda: signals == ["suspend"], 10, "the job is suspended")

        # A new node that reaches the store could be running the job by now.
        await c.leave(0)
        assert signals == ["suspend"]
