"""The finding about a job that has been running on three lost nodes."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from ringcast import NodeConfig, job
from ringcast.runtime.reports.finding import Attention
from ringcast.testing import Cluster, ClusterNode, cluster, simulated
from tests.unit.runtime.reports.office import overview


@job(name="lost.export")
def export() -> None:
    time.sleep(100_000)


async def findings(c: Cluster) -> list[Attention]:
    found: Any = await overview(c.nodes[0])
    return [one for one in found["attention"] if one["rule"] == "lost_nodes"]


async def node_that_runs_it(c: Cluster) -> ClusterNode:
    async with asyncio.timeout(600):
        while True:
            for node in c.nodes:
                if await node.run(count_running):
                    return node
            await asyncio.sleep(0.05)


async def count_running(node: Any) -> int:
    return len(node._host.job_attempts)


async def replace_its_node(c: Cluster, how: str, after: float) -> None:
    node = await node_that_runs_it(c)
    await asyncio.sleep(after)
    await (c.kill(node) if how == "kill" else c.leave(node))
    await c.start(node)


@pytest.mark.parametrize("seconds", [0.1, 10, pytest.param(150, marks=pytest.mark.slow)])
@simulated
async def test_the_third_lost_node_names_the_job_however_long_it_has_run(seconds: float) -> None:
    async with cluster(3) as c:
        run = await c.enqueue(export)
        for _ in range(3):
            await node_that_runs_it(c)
            assert await findings(c) == []
            await replace_its_node(c, "kill", seconds)
        await node_that_runs_it(c)
        await asyncio.sleep(3 + seconds)
        [found] = await findings(c)
        assert found["what"] == f"The job {run.id} of lost.export has been running on 3 lost nodes"
        assert not found["grave"]

        await c.job_handle(export, run.id).cancel()
        await asyncio.sleep(3)
        assert await findings(c) == []


@simulated
async def test_deployments_do_not_count_and_do_not_clear_the_count() -> None:
    async with cluster(3, config=NodeConfig(drain_timeout=1)) as c:
        await c.enqueue(export)
        for how in ("leave", "kill", "leave", "leave", "kill", "leave", "kill"):
            await node_that_runs_it(c)
            await asyncio.sleep(3)
            assert await findings(c) == []
            await replace_its_node(c, how, after=0)
        await replace_its_node(c, "leave", after=3)
        await node_that_runs_it(c)
        await asyncio.sleep(3)
        [found] = await findings(c)
        assert "3 lost nodes" in found["what"]


@pytest.mark.slow
@simulated
async def test_a_long_job_is_still_not_dead_lettered() -> None:
    async with cluster(3) as c:
        run = await c.enqueue(export)
        for _ in range(7):
            await replace_its_node(c, "kill", after=130)
        await node_that_runs_it(c)
        await asyncio.sleep(3)
        assert await c.job_handle(export, run.id).status() == "running"
        [found] = await findings(c)
        assert "7 lost nodes" in found["what"]
