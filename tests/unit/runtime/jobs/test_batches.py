"""Jobs share their writes, and what each does and shows stays its own."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import NodeConfig, Unreachable, current_job, job
from ringcast.runtime.jobs.runner import JobRunner
from ringcast.runtime.jobs.service import JobService
from ringcast.testing import Cluster, cluster, simulated
from tests.fake_tables import FakeTables
from tests.simulation.jobs.operating import reports_of

begun: list[Any] = []
shared: dict[str, int] = {}


@pytest.fixture(autouse=True)
def _forget_jobs() -> Iterator[None]:
    yield
    begun.clear()


@job(name="batches.work")
async def work(label: Any, seconds: float = 0, *, fails: bool = False) -> None:
    begun.append(label)
    await asyncio.sleep(seconds)
    if fails:
        raise ValueError(label)


@job(name="batches.sharing")
async def sharing(number: int) -> dict[str, int]:
    await asyncio.sleep(0.1 + number / 1000)
    shared["last"] = number
    return shared


@job(name="batches.leaving_a_task")
async def leaving_a_task() -> None:
    begun.append(asyncio.create_task(asyncio.sleep(3, "finished")))


@job(name="batches.cleaning_up", tries=1)
async def cleaning_up(seconds: float) -> None:
    begun.append("attempt")
    if begun == ["attempt"]:
        try:
            await asyncio.sleep(100)
        finally:
            await asyncio.sleep(seconds)
            begun.append("cleaned")


@job(name="batches.hardly_kept", keep=1)
async def hardly_kept(label: str) -> None:
    begun.append(label)


async def send(c: Cluster, method: Any, *args: Any) -> str:
    session = FakeTables[int]()()
    id = await c.send(session, method, *args)
    await session.commit()
    return id


async def row_of_class(c: Cluster, name: str) -> Any:
    [report] = await reports_of(c)
    return next(one for one in report["classes"] if one["name"] == name)


@pytest.mark.parametrize("has_outage", [False, True])
@simulated
async def test_a_result_is_stored_as_it_was_when_the_function_returned(has_outage: bool) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handles = await asyncio.gather(*(c.enqueue(sharing, number) for number in range(4)))
        await asyncio.sleep(0.05)
        await c.degrade_store(refuses=int(has_outage))
        await asyncio.sleep(1)
        await c.degrade_store()
        assert [await handle.result() for handle in handles] == [{"last": number} for number in range(4)]


@job(name="batches.after_signal", concurrency=100)
async def after_signal(seconds: float) -> None:
    signal = asyncio.Event()
    begun.append(signal)
    await signal.wait()
    await asyncio.sleep(seconds)


@pytest.mark.parametrize(("gap", "fewest", "most"), [(0.0004, 9, 12), (0.003, 1, 1)])
@simulated
async def test_results_share_a_request_only_while_they_follow_closely(
    gap: float, fewest: int, most: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    counts: list[int] = []
    reports = JobRunner._reports

    def count_reports(self: JobRunner) -> Any:
        counts.append(len(self._ended))
        return reports(self)

    async with cluster(1, hosts=[__name__]) as c:
        handles = [await c.enqueue(after_signal, number * gap) for number in range(50)]
        await c.until(lambda: len(begun) == 50, 5, "the jobs' start")
        monkeypatch.setattr(JobRunner, "_reports", count_reports)
        for signal in begun:
            signal.set()
        await asyncio.gather(*(handle.result() for handle in handles))
    assert fewest <= counts[0] <= most


@simulated
async def test_a_job_that_has_not_reached_a_node_starts_soon_after_a_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        with monkeypatch.context() as patch:
            patch.setattr(JobService, "tell_runner", lambda *_: None)
            await c.enqueue(work, "a")
            await c.kill(0)
        assert not begun
        await c.start(0)
        await c.until(lambda: begun == ["a"], 2, "the job")


@pytest.mark.parametrize("fails", [False, True])
@simulated
async def test_a_node_that_leaves_during_an_outage_saves_the_outcome(fails: bool) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(work, "a", 0.5, fails=fails)
        await asyncio.sleep(0.1)
        await c.degrade_store(refuses=1)
        leaving = asyncio.ensure_future(c.leave(0))
        await asyncio.sleep(12)
        await c.degrade_store()
        await leaving
        await c.start(0)
        await asyncio.sleep(30)
        assert begun == ["a"]


@pytest.mark.parametrize(("seconds", "fails"), [(0.1, False), (0.1, True), (1.5, False)])
@simulated
async def test_the_handlers_timings_count_each_job_once(seconds: float, fails: bool) -> None:
    async def count_after_one_job() -> int:
        await c.enqueue(work, "a", seconds, fails=fails)
        await asyncio.sleep(3)
        handlers = (await row_of_class(c, work.name))["handlers"]
        return sum(handlers["run"]["counts"]) if "run" in handlers else 0

    async with cluster(1, hosts=[__name__]) as c:
        await reports_of(c)  # A node measures only while somebody asks.
        first, *_, last = [await count_after_one_job() for _ in range(4)]
        assert last - first == 3


@simulated
async def test_a_job_leaves_memory_when_its_tasks_have_ended() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(leaving_a_task)
        await asyncio.sleep(8)
        assert begun[0].result() == "finished"
        assert (await row_of_class(c, leaving_a_task.name))["actors"] == 0


@pytest.mark.parametrize("seconds", [0.9, 2.5])
@simulated
async def test_a_job_that_outlasts_the_drain_gets_a_second_to_clean_up_and_runs_again(seconds: float) -> None:
    async with cluster(1, hosts=[__name__], config=NodeConfig(drain_timeout=0.2)) as c:
        handle = await c.enqueue(cleaning_up, seconds)
        await asyncio.sleep(0.1)
        node = c.node(0).node
        leaving = asyncio.create_task(c.leave(0))
        await c.until(lambda: node._instance.has_ended, 1.4, "the node's end")
        assert ("cleaned" in begun) == (seconds < 1)

        await leaving
        await c.start(0)
        await c.job_handle(cleaning_up, handle.id).result()
        assert begun.count("attempt") == 2


@job(name="batches.enqueuing")
async def enqueuing(key: str | None) -> None:
    running = current_job()
    assert running is not None
    running.enqueue(hardly_kept.using(idempotency_key=key), "a")


@pytest.mark.parametrize("key", [None, "k"])
@simulated
async def test_a_follow_up_that_outlives_keep_starts_no_second_job(
    key: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    enqueue_by_name = JobService.enqueue_by_name

    async def lose_answer(self: JobService, *args: Any) -> None:
        await enqueue_by_name(self, *args)
        if time.time() < fails_until:
            raise Unreachable("the answer is lost")

    monkeypatch.setattr(JobService, "enqueue_by_name", lose_answer)
    async with cluster(1, hosts=[__name__]) as c:
        fails_until = time.time() + 40
        await c.enqueue(enqueuing, key)
        await asyncio.sleep(60)
        assert begun == ["a"]
