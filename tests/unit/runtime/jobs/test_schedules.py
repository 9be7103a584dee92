"""``schedule=``. Simulated nodes share their code, so a deployment changes the job and then replaces the nodes."""

from __future__ import annotations

import asyncio
import time
from datetime import timedelta

import pytest

from ringcast import Cron, Every, NodeConfig, job
from ringcast.runtime.jobs.definition import defined_jobs
from ringcast.testing import Cluster, cluster, simulated
from tests.unit.runtime.check.in_memory import check

from .functions import attempts, begin
from .functions import forget_attempts as forget_attempts

seconds = 0


@job(name="jobs.nightly", schedule=Cron("30 3 * * *"))
def nightly() -> None:
    begin(time.gmtime(time.time()).tm_hour)
    time.sleep(seconds)


async def roll_out(c: Cluster) -> None:
    for node in c.running:
        await c.leave(node)
        await c.start(node)
    await asyncio.sleep(5)


async def hours_in_two_days(c: Cluster) -> list[int]:
    attempts.clear()
    await c.skip(timedelta(days=2))
    return [hour for hour, _ in attempts]


@simulated
async def test_a_schedule_runs_once_in_the_cluster_and_follows_the_code(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(2) as c:
        assert await hours_in_two_days(c) == [3, 3]
        assert (await check(c.sim.store)).problems == []
        monkeypatch.setattr(nightly, "_schedule", Cron("30 5 * * *"))
        await roll_out(c)
        assert await hours_in_two_days(c) == [5, 5]
        monkeypatch.setattr(nightly, "_schedule", None)
        await roll_out(c)
        assert all(row.due is None for name, row in c.sim.store._rows.items() if "schedule" in name)
        assert await hours_in_two_days(c) == []


@simulated
async def test_a_skip_right_after_the_start_runs_the_schedule() -> None:
    async with cluster(1) as c:
        assert await hours_in_two_days(c) == [3, 3]


@simulated
async def test_a_node_without_the_job_changes_nothing_and_missed_times_run_once() -> None:
    async with cluster(1) as c:
        await c.add(hosts=[begin.__module__])
        await asyncio.sleep(1)
        await c.leave(0)
        assert await hours_in_two_days(c) == []
        await c.start(0)
        await asyncio.sleep(20)
        assert len(attempts) == 1


@simulated
async def test_a_time_is_skipped_while_the_previous_job_runs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(nightly, "_schedule", Every(4))
    monkeypatch.setitem(globals(), "seconds", 10)
    async with cluster(1) as c:
        await asyncio.sleep(22)
        assert [found.status async for found in c.runs(nightly)] == ["running", "done"]


@simulated(tls=True)
async def test_a_job_that_is_sent_by_value_can_have_a_schedule() -> None:
    async with cluster(2):

        @job(schedule=Every(4))
        async def local() -> None:
            begin("local")

        await asyncio.sleep(10)
        del defined_jobs[local.name]  # or the nodes of later tests would schedule it
        assert attempts == [("local", 1)] * 2


@simulated(tls=True)
async def test_defining_a_job_again_replaces_or_removes_its_schedule() -> None:
    def run_cell(label: str, schedule: Every | None) -> object:
        @job(name="jobs.in_notebook", schedule=schedule)
        async def local() -> None:
            begin(label)

        return local

    async with cluster(1):
        definitions: list[object] = []
        for label, schedule in [("first", Every(4)), ("second", Every(3)), ("third", None)]:
            definitions.append(run_cell(label, schedule))
            await asyncio.sleep(5)
            attempts.clear()
            await asyncio.sleep(12)
            assert set(attempts) == ({(label, 1)} if schedule else set())


@simulated
async def test_a_deleted_job_stops_and_deploying_it_without_a_schedule_clears_it(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(nightly, "_schedule", Every(4))
    monkeypatch.setitem(globals(), "seconds", 20)
    async with cluster(1, config=NodeConfig(drain_timeout=1)) as c:
        await c.add(hosts=[begin.__module__])
        await c.until(lambda: bool(attempts), 10, "the first job")
        await c.leave(0)
        await asyncio.sleep(30)
        assert len(attempts) == 1

        monkeypatch.setattr(nightly, "_schedule", None)
        await c.start(0)
        await asyncio.sleep(60)
        assert [found.status async for found in c.node(0).runs(nightly)] == ["done"]
        assert all(row.due is None for name, row in c.sim.store._rows.items() if nightly.name in name)
        assert len(attempts) == 2  # The interrupted job has run again.
