"""Backlogs of brief jobs. With ``concurrency=None``, a node takes some of them ahead of its processes."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from typing import Any

import pytest

from ringcast import Concurrency, NodeConfig, UnknownRun, job
from ringcast.runtime.reports.run_queues import run_queues_in
from ringcast.testing import Cluster, cluster, simulated
from tests.fake_tables import FakeTables
from tests.simulation.jobs.operating import counts, queue_node, reports_of, set_paused, stored_entries

PROCESSES = 2
CONFIG = NodeConfig(job_workers=PROCESSES)
STORE_DELAY = 0.003
BRIEF = 0.01
FOREVER = 1e6

begun: list[int] = []


@pytest.fixture(autouse=True)
def _forget_jobs() -> None:
    begun.clear()


def work(number: int, seconds: float) -> None:
    begun.append(number)
    time.sleep(seconds)


@job(name="backlogs.ranked", concurrency=Concurrency(None, priority="rank"))
def ranked(number: int, seconds: float, rank: int = 0) -> None:
    work(number, seconds)


@job(name="backlogs.declared", concurrency=PROCESSES)
def declared(number: int, seconds: float) -> None:
    work(number, seconds)


@job(name="backlogs.grouped", concurrency=Concurrency(None, group_by="group"))
def grouped(number: int, seconds: float, group: int = 0) -> None:
    work(number, seconds)


async def enqueue_backlog(c: Cluster, durations: list[float], function: Any = ranked) -> list[str]:
    """Let a job wait for each duration, and then let them start. Return their ids."""
    await set_paused(c, function, is_paused=True)
    ids = [(await c.enqueue(function, number, seconds)).id for number, seconds in enumerate(durations)]
    await c.degrade_store(delay=STORE_DELAY)
    await set_paused(c, function, is_paused=False)
    return ids


async def send_backlog(c: Cluster, durations: list[float], function: Any = ranked) -> list[str]:
    session = FakeTables[int]()()
    ids = [await c.send(session, function, number, seconds) for number, seconds in enumerate(durations)]
    await asyncio.sleep(5)  # Even by a clock that is behind, all were sent before any is delivered.
    await session.commit()
    return ids


async def wait_for_starts(count: int) -> None:
    """Return within a millisecond of the moment at which so many jobs have begun."""
    async with asyncio.timeout(60):
        while len(begun) < count:  # noqa: ASYNC110
            await asyncio.sleep(0.001)


async def wait_until_empty(c: Cluster) -> None:
    await c.until(lambda: counts(c) == (0, 0) and not stored_entries(c), 120, "an empty queue")


async def reported(c: Cluster) -> tuple[int, int]:
    """Return how many jobs ``ringcast status`` and the metrics count as running, and as queued."""
    [queue] = [queue for queue in run_queues_in(await reports_of(c)) if queue["name"] == "backlogs.ranked.run"]
    return queue["running"], queue["queued"]


async def listed(c: Cluster, status: Any) -> int:
    return len([found async for found in c.runs(ranked, status, limit=1000)])


@simulated
async def test_the_processes_stay_busy_and_enqueued_jobs_keep_their_order() -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        await enqueue_backlog(c, [BRIEF] * 50)
        await wait_for_starts(10)
        began = c.now
        await wait_for_starts(50)
        assert c.now - began < 1.05 * 40 * BRIEF / PROCESSES
        assert begun == list(range(50))
        await wait_until_empty(c)
        assert await listed(c, "done") == 50


@simulated
async def test_sent_jobs_keep_the_processes_of_two_workers_busy() -> None:
    async with cluster(2, hosts=[__name__], config=CONFIG) as c:
        await c.degrade_store(delay=STORE_DELAY)
        await send_backlog(c, [0.03] * 120)
        await wait_for_starts(20)
        began = c.now
        await wait_for_starts(90)
        assert c.now - began < 1.15 * 70 * 0.03 / (2 * PROCESSES)
        await wait_until_empty(c)


@pytest.mark.parametrize("function", [declared, grouped], ids=["declared", "ahead"])
@simulated
async def test_no_job_starts_before_its_holder_is_saved(function: Any) -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        await enqueue_backlog(c, [BRIEF] * 20, function)
        await wait_for_starts(10)
        await c.degrade_store(delay=5)
        before = len(begun)
        await asyncio.sleep(1)
        assert len(begun) - before <= (1 if function is declared else 2) * PROCESSES  # They were being saved already.
        await c.heal_store()
        await wait_until_empty(c)
        assert begun == list(range(20))


@simulated
async def test_an_urgent_job_follows_those_that_were_taken_ahead() -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        await enqueue_backlog(c, [0.02] * 40)
        await wait_for_starts(10)
        await c.enqueue(ranked, -1, 0.02, rank=1)
        before = len(begun)
        await wait_until_empty(c)
        assert begun.index(-1) <= before + 2 * PROCESSES


@simulated
async def test_a_cancelled_job_does_not_start() -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        ids = await enqueue_backlog(c, [0.02] * 30)
        await wait_for_starts(10)
        assert await c.job_handle(ranked, ids[16]).cancel()
        await wait_until_empty(c)
        assert begun == [number for number in range(30) if number != 16]


@pytest.mark.parametrize("store_delay", [STORE_DELAY, 0.025])
@simulated
async def test_a_pause_reports_what_runs_and_gives_no_further_slot(store_delay: float) -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        await enqueue_backlog(c, [BRIEF] * 60)
        await c.degrade_store(delay=store_delay)
        await wait_for_starts(15)
        summary = await set_paused(c, ranked, is_paused=True)
        await asyncio.sleep(1)
        assert summary.running <= 3 * PROCESSES
        assert summary.queued == 60 - len(begun) > 0
        assert await reported(c) == (0, summary.queued)
        assert await listed(c, "done") == len(begun)


@simulated
async def test_the_reports_and_the_handle_agree_with_what_runs() -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        ids = await enqueue_backlog(c, [0.5 if number == 20 else BRIEF for number in range(40)])
        await wait_for_starts(21)
        running, queued = await reported(c)
        assert PROCESSES <= running <= 3 * PROCESSES
        assert 40 - len(begun) - 2 * PROCESSES <= queued <= 40 - 21
        assert await c.job_handle(ranked, ids[20]).status() == "running"
        assert await c.job_handle(ranked, ids[39]).status() == "queued"
        await wait_until_empty(c)


@pytest.mark.parametrize("store_delay", [STORE_DELAY, 0.3])
@simulated
async def test_a_crash_repeats_only_the_latest_jobs(store_delay: float) -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        await enqueue_backlog(c, [BRIEF] * 80)
        await wait_for_starts(10)
        await c.degrade_store(delay=store_delay)
        await wait_for_starts(50)
        await c.kill(0)
        await c.degrade_store(delay=STORE_DELAY)
        await c.start(0)
        await c.until(lambda: len(set(begun)) == 80, 120, "all jobs")
        await wait_until_empty(c)
        assert await listed(c, "done") == 80
        assert 0 < len(begun) - 80 <= 3 * PROCESSES


@simulated
async def test_a_queue_that_moves_repeats_nothing() -> None:
    async with cluster(2, hosts=[__name__], config=CONFIG) as c:
        await enqueue_backlog(c, [BRIEF] * 60)
        await wait_for_starts(20)
        await c.leave(queue_node(c, ranked))
        await wait_for_starts(60)
        await wait_until_empty(c)
        assert Counter(begun) == Counter(range(60))


@pytest.mark.slow
@simulated
async def test_only_the_job_that_crashes_its_node_fails() -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        await enqueue_backlog(c, [FOREVER if number == 30 else BRIEF for number in range(50)])
        for crashes in range(6):
            async with asyncio.timeout(3600):
                while begun.count(30) == crashes:  # noqa: ASYNC110
                    await asyncio.sleep(0.002 if crashes < 2 else 0.5)
            await c.kill(0)
            await c.start(0)
        await asyncio.sleep(600)
        assert begun.count(30) == 6
        assert (await listed(c, "failed"), await listed(c, "done")) == (1, 49)


@pytest.mark.slow
@simulated
async def test_a_handle_finds_a_job_at_the_end_of_a_slowed_backlog() -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        await set_paused(c, ranked, is_paused=True)
        await c.degrade_store(delay=1.2)
        ids = await send_backlog(c, [BRIEF] * 1500)
        loop = asyncio.get_running_loop()
        began = loop.time()
        # The order of delivery is not that of sending, so several handles are needed to have one of the last page.
        await asyncio.gather(*(c.job_handle(ranked, id).steps() for id in ids[::50]))
        assert loop.time() - began > 12, "the backlog should outlast a handle's usual wait"

        await asyncio.sleep(30)  # in virtual time, until delivery no longer counts as slowed
        began = loop.time()
        with pytest.raises(UnknownRun):
            await c.job_handle(ranked, "never sent").result()
        assert loop.time() - began < 14


@pytest.mark.slow
@simulated
async def test_a_backlog_does_not_prolong_the_wait_for_jobs_of_other_functions() -> None:
    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        await set_paused(c, ranked, is_paused=True)
        await c.degrade_store(delay=1)
        await send_backlog(c, [BRIEF] * 4000)
        session = FakeTables[int]()()
        id = await c.send(session, declared, 0, BRIEF)
        await session.commit()
        await c.job_handle(declared, id).result()
        began = c.now
        with pytest.raises(UnknownRun):
            await c.job_handle(declared, "never sent").result()
        assert c.now - began < 20
        assert counts(c)[1] < 4000, "the backlog should outlast a handle's usual wait"


@pytest.mark.slow
@simulated
async def test_small_bursts_do_not_prolong_the_wait_for_an_unknown_job() -> None:
    async def send_bursts() -> None:
        while True:
            session = FakeTables[int]()()
            for number in range(40):
                await c.send(session, ranked, number, BRIEF)
            await session.commit()
            await asyncio.sleep(3)  # in virtual time

    async with cluster(1, hosts=[__name__], config=CONFIG) as c:
        await c.degrade_store(delay=STORE_DELAY)
        sender = asyncio.create_task(send_bursts())
        began = c.now
        with pytest.raises(UnknownRun):
            await c.job_handle(ranked, "never sent").result()
        sender.cancel()
        assert len(begun) > 100
        assert c.now - began < 14


@simulated
async def test_a_job_that_was_taken_ahead_of_a_long_one_goes_to_another_node() -> None:
    async with cluster(1, hosts=[__name__], config=NodeConfig(job_workers=1)) as c:
        await enqueue_backlog(c, [BRIEF] * 5 + [100, BRIEF])
        await wait_for_starts(6)
        await c.add()
        await c.until(lambda: 6 in begun, 3, "the job behind the long one")
        await c.kill(0)
