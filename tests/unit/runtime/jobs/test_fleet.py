"""Plain jobs on several workers: each goes to one with a free process, and a broken worker does not take them all."""

from __future__ import annotations

import asyncio
import contextlib
import time
from collections import Counter
from collections.abc import AsyncGenerator, Iterator
from typing import Any, NamedTuple

import pytest

from ringcast import (
    Concurrency,
    ConfigError,
    DurableActor,
    NodeConfig,
    RunHandle,
    current_job,
    handler,
    job,
    start,
)
from ringcast.actors.actor import actor_type
from ringcast.actors.messages import concurrency_of
from ringcast.runtime.reports.job_attention import of_jobs
from ringcast.runtime.reports.run_queues import queue_activity_in
from ringcast.testing import Cluster, cluster, simulated, wait_for_sent_work
from tests.simulation.jobs.operating import counts, job_counts, reports_of


class Began(NamedTuple):
    node: object
    attempt: int
    at: float


began: dict[str, list[Began]] = {}
clusters: list[Cluster] = []
full_disks: set[object] = set()


@pytest.fixture(autouse=True)
def _forget() -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    yield
    began.clear()
    clusters.clear()
    full_disks.clear()


@job(name="fleet.work", concurrency=None, tries=2, retry_if=lambda _: 6.0)
def work(seconds: float, failures: int = 0, item: str = "") -> float:
    running = current_job()
    assert running is not None
    began.setdefault(running.id, []).append(Began(clusters[0].here(), running.attempt, clusters[0].now))
    if item:
        running.emit(item)
    time.sleep(seconds)
    if running.attempt <= failures:
        raise ValueError("planned")
    return seconds


@job(name="fleet.narrow", concurrency=Concurrency(2, group_by="tenant", per_group=1))
def narrow(tenant: int) -> None:
    time.sleep(70)


class Waiting(DurableActor[None], name="fleet.Waiting"):
    @handler(resumable=True)
    async def wait_for(self, key: str) -> float:
        return await self.context.step("job", work.using(idempotency_key=key), 0.5)


class TwoWorkers:
    """Two workers of one process each. The first has begun a job before the second has joined."""

    def __init__(self, c: Cluster) -> None:
        self.c = c
        self.busy, self.free = c.nodes

    async def enqueue(self, *args: Any, **kwargs: Any) -> RunHandle[float]:
        return await self.c.enqueue(work, *args, **kwargs)

    async def begins(self, run: RunHandle[float], within: float = 1) -> Began:
        await self.c.until(lambda: run.id in began, within, "the job's start")
        return began[run.id][0]


@contextlib.asynccontextmanager
async def two_workers(busy_for: float = 4, **of_free: Any) -> AsyncGenerator[TwoWorkers]:
    async with cluster(1, hosts=[__name__], config=NodeConfig(job_workers=1)) as c:
        clusters.append(c)
        first = await c.enqueue(work, 1e5)
        await c.until(lambda: first.id in began, 5, "the first job")
        await c.add(**of_free)
        await c.settled()

        async def end_first() -> None:
            await asyncio.sleep(busy_for)
            await c.running[-1].job_handle(work, first.id).cancel()

        ending = asyncio.create_task(end_first())
        if not busy_for:
            await ending
        yield TwoWorkers(c)
        await ending


@simulated
async def test_a_job_goes_to_the_worker_with_a_free_process() -> None:
    async with two_workers() as workers:
        run = await workers.enqueue(1)
        assert (await workers.begins(run))[:2] == (workers.free, 1)
        assert await run.status() == "running"
        assert await run.result() == 1
        assert len(began[run.id]) == 1


@simulated
async def test_followers_and_workflows_wait_for_a_job_on_another_node() -> None:
    async with two_workers() as workers:
        run = await workers.enqueue(0, item="half")
        assert [event.item async for event in run.follow()] == ["half"]
        parent = await start(workers.c.ref(Waiting, 1).wait_for, "k")
        assert await parent.result() == 0.5
        assert [first.node for (first,) in began.values()] == [workers.busy, workers.free, workers.free]


@pytest.mark.parametrize("how", ["cancel", "erase"])
@simulated
async def test_a_job_on_another_node_can_be_ended(how: str) -> None:
    async with two_workers() as workers:
        c = workers.c
        run = await workers.enqueue(60)
        await workers.begins(run)
        assert await (run.cancel() if how == "cancel" else c.erase(c.ref(work.actor_class, run.id)))
        assert (await workers.begins(await workers.enqueue(0))).node is workers.free
        assert await run.status() == ("cancelled" if how == "cancel" else None)
        assert len(began[run.id]) == 1


@simulated
async def test_the_owner_counts_and_retries_a_job_that_has_failed_elsewhere() -> None:
    async with two_workers(busy_for=9) as workers:
        c = workers.c
        run = await workers.enqueue(0, failures=2)
        await asyncio.sleep(5.5)
        assert (await job_counts(c, work))["retrying"] == 1
        await asyncio.sleep(4)
        assert [attempt[:2] for attempt in began[run.id]] == [(workers.free, 1), (workers.busy, 2)]
        assert (await job_counts(c, work))["retrying"] == 0
        failed = {"name": "fleet.work.run", "limit": 2, "failed": 1}
        assert [one for report in await reports_of(c) for one in report["failed_jobs"]] == [failed]


@pytest.mark.slow
@simulated
async def test_a_node_that_rejoins_forgets_the_retries_that_others_have_made() -> None:
    async with two_workers(busy_for=0) as workers:
        c = workers.c
        third = await c.add()
        await c.settled()
        run = await workers.enqueue(0, failures=1)
        await asyncio.sleep(1)
        await c.partition([workers.busy], [workers.free, third])
        await c.until(lambda: len(began[run.id]) == 2, 30, "the retry")
        await c.heal()
        await c.settled()
        assert (await job_counts(c, work))["retrying"] == 0


@simulated
async def test_a_lost_worker_uses_no_try() -> None:
    async with two_workers(busy_for=1) as workers:
        run = await workers.enqueue(2)
        await workers.begins(run)
        await workers.c.kill(workers.free)
        await workers.c.until(lambda: len(began[run.id]) == 2, 30, "the repetition")
        assert began[run.id][1].attempt == 1


def broken_initializer() -> None:
    raise OSError("the model is missing")


@simulated
async def test_a_worker_whose_processes_cannot_start_attracts_no_backlog() -> None:
    async with two_workers(busy_for=1, job_initializer=broken_initializer) as workers:
        runs = [await workers.enqueue(0.2) for _ in range(12)]
        await workers.c.until(lambda: all(run.id in began for run in runs), 15, "all jobs")
        assert {began[run.id][0].attempt for run in runs} == {1}


@job(name="fleet.needs_device", concurrency=None)
def needs_device() -> None:
    if clusters[0].here() is clusters[0].nodes[1]:
        raise OSError("no such device")
    time.sleep(0.3)


@simulated
async def test_a_worker_on_which_a_function_fails_attracts_no_backlog() -> None:
    async with two_workers(busy_for=0) as workers:
        for _ in range(12):
            await workers.c.enqueue(needs_device)
        await asyncio.sleep(4)
        assert len([run async for run in workers.c.runs(needs_device, "done")]) >= 9


@job(name="fleet.export", concurrency=10)
def export(seconds: float) -> None:
    if clusters[0].here() in full_disks:
        raise OSError("no space left on device")
    time.sleep(seconds)


@simulated
async def test_a_failure_that_a_handle_awaits_is_not_logged_as_an_error() -> None:
    async with two_workers() as workers:
        c = workers.c
        full_disks.update(c.nodes)
        run = await c.enqueue(export, 1)
        with pytest.raises(OSError, match="no space"):
            await run.result()
        assert not [entry for entry in c.sim.log if "put aside" in str(entry)]


@pytest.mark.slow
@simulated
async def test_a_new_member_that_blocks_interrupts_no_job() -> None:
    async with two_workers() as workers:
        run = await workers.enqueue(40)
        await workers.begins(run)
        await workers.c.block(await workers.c.add(hosts=[]), 35)
        assert await run.result() == 40
        assert len(began[run.id]) == 1


@simulated
async def test_jobs_on_a_leaving_worker_answer_and_hold_no_partition() -> None:
    async with two_workers(busy_for=5) as workers:
        c = workers.c
        [id] = began
        leaving = asyncio.create_task(c.leave(workers.busy))
        await asyncio.sleep(1.5)
        assert workers.free.stats()["partitions_opening"] == 0
        async with asyncio.timeout(1):
            assert await workers.free.run(lambda node: node.job_handle(work, id).status()) == "running"
            assert await workers.free.run(lambda node: node.job_handle(work, id).cancel())
        await leaving
        assert len(began[id]) == 1


# ---- concurrency=None ----


@simulated
async def test_the_slots_follow_the_workers() -> None:
    async with two_workers(busy_for=0) as workers:
        c = workers.c
        for _ in range(16):
            await c.enqueue(work, 1.5)
        assert counts(c) == (2, 14)
        added = await c.add(config=NodeConfig(job_workers=3))
        await c.until(lambda: counts(c)[0] == 5, 1, "further slots")
        await c.leave(added)
        await wait_for_sent_work(c)
        reports = await reports_of(c)
        assert [queue["limit"] for queue in queue_activity_in(reports)] == [2]
        assert {row["limit"] for report in reports for row in report["ended_jobs"]} == {2}


def test_none_is_only_for_plain_functions() -> None:
    async def on_loop() -> None: ...

    for concurrency in (None, Concurrency(None)):
        with pytest.raises(ConfigError, match="`async def` runs in none"):
            job(name="fleet.on_loop", concurrency=concurrency)(on_loop)
    with pytest.raises(ConfigError, match="Only a plain function"):
        handler(resumable=True, concurrency=Concurrency(None))
    handler(resumable=True, concurrency=None)


def test_the_handler_has_a_number_as_its_limit() -> None:
    assert concurrency_of(actor_type(work.actor_class).messages["run"]) == Concurrency(10)


@pytest.mark.parametrize(
    ("processes", "tenants", "is_reported"), [(3, [1, 2, 3], True), (2, [1, 2, 3], False), (3, [1, 1, 1], False)]
)
@simulated
async def test_a_limit_that_leaves_processes_idle_is_reported(
    processes: int, tenants: list[int], is_reported: bool
) -> None:
    async with cluster(1, hosts=[__name__], config=NodeConfig(job_workers=processes)) as c:
        for tenant in tenants:
            await c.enqueue(narrow, tenant)
        await asyncio.sleep(55)
        assert not list(of_jobs(await reports_of(c)))
        await asyncio.sleep(10)
        findings = list(of_jobs(await reports_of(c)))
        assert len(findings) == is_reported
        for one in findings:
            assert (
                one["what"] == "The limit of 2 keeps 1 job of fleet.narrow queued, while its hosts have 1 idle process"
            )
            assert "concurrency=None" in one["detail"]
            assert not one["grave"]


@simulated
async def test_a_worker_that_keeps_failing_takes_one_job_after_each_rest_until_one_succeeds() -> None:
    async with two_workers(busy_for=100) as workers:
        c = workers.c
        full_disks.add(workers.free)
        runs = [await c.enqueue(export, 10) for _ in range(20)]
        await asyncio.sleep(30)
        assert Counter([await run.status() for run in runs])["failed"] == 5

        full_disks.clear()
        await asyncio.sleep(130)
        assert Counter([await run.status() for run in runs]) == {"failed": 5, "done": 15}


@simulated
async def test_a_broken_worker_fails_at_most_one_further_job_for_each_long_one_that_succeeds() -> None:
    async with two_workers(busy_for=100) as workers:
        full_disks.add(workers.free)
        runs = [await workers.c.enqueue(export, 150) for _ in range(20)]
        await asyncio.sleep(140)
        assert Counter([await run.status() for run in runs])["failed"] == 5

        await asyncio.sleep(140)
        statuses = Counter([await run.status() for run in runs])
        assert (statuses["done"], statuses["failed"]) == (1, 6)


@simulated
async def test_a_function_that_fails_everywhere_is_not_slowed() -> None:
    async with two_workers(busy_for=0) as workers:
        full_disks.update(workers.c.nodes)
        runs = [await workers.c.enqueue(export, 1) for _ in range(40)]
        await asyncio.sleep(2)
        assert {await run.status() for run in runs} == {"failed"}
