"""``@job(on_failure=…)``: one further job for each failure, whatever has caused it, and none for anything else."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Iterator
from typing import Any, cast

import pytest

from ringcast import Backoff, DurableActor, Labels, NodeConfig, current_job, job
from ringcast.runtime.durable.workflows.history.status import CRASHES_MAX
from ringcast.testing import Cluster, cluster, simulated
from tests.simulation.jobs.operating import deploy_parameters, retry
from tests.unit.runtime.check.in_memory import check
from tests.unit.runtime.check.test_stored_work import check_renamed

reports: list[tuple[str, tuple[Any, ...], dict[str, Any]]] = []
attempts: list[tuple[int, int]] = []


@pytest.fixture(autouse=True)
def forget() -> Iterator[None]:
    yield
    reports.clear()
    attempts.clear()


@job(name="failing.report")
async def report(error: str, *args: Any, **kwargs: Any) -> None:
    reports.append((error, args, kwargs))


def begin() -> None:
    running = current_job()
    assert running is not None
    attempts.append((running.attempt, running.tries))


@job(name="failing.plain", tries=2, backoff=Backoff(5, jitter=0), timeout=10, on_failure=report)
def plain(items: list[int], *, seconds: float = 0) -> int:
    begin()
    time.sleep(seconds)
    return 1 // items.pop()


@job(name="failing.on_loop", tries=2, backoff=Backoff(5, jitter=0), timeout=10, on_failure=report)
async def on_loop(items: list[int], *, seconds: float = 0) -> int:
    begin()
    await asyncio.sleep(seconds)
    return 1 // items.pop()


@job(name="failing.endless", on_failure=report)
async def endless(label: str) -> None:
    begin()
    await asyncio.Event().wait()


@job(name="failing.narrow", on_failure=report.using(delay=30))
async def delayed(text: str) -> None:
    raise ValueError("x" * 400)


@job(name="failing.other_name")
async def with_other_name(error: str, number: int) -> None:
    reports.append((error, (number,), {}))


@job(name="failing.order1", on_failure=report)
async def fitting(order: int) -> None: ...


@job(name="failing.order2", on_failure=cast("Any", with_other_name))  # type: ignore[untyped-decorator]
async def misnamed(order: int) -> None:
    raise ValueError


@job(name="failing.elsewhere", placement=Labels(gpu="1"))
async def elsewhere(error: str, order: int) -> None: ...


@job(name="failing.order3", on_failure=elsewhere)
async def with_unhosted(order: int) -> None: ...


@job(name="failing.sent1", placement=Labels(gpu="1"))
async def undelivered(order: int) -> None: ...


@job(name="failing.sent2", on_failure=cast("Any", with_other_name))  # type: ignore[untyped-decorator]
async def undelivered_and_misnamed(order: int) -> None: ...


class Sender(DurableActor[None], name="failing.Sender"):
    async def send(self) -> None:
        await self.context.send(undelivered.using(delay=1), order=1)


both_forms = pytest.mark.parametrize("work", [plain, on_loop], ids=["plain", "async"])
DIVISION = "builtins:ZeroDivisionError: "


async def errors_of(c: Cluster, work: Any) -> list[str | None]:
    return [found.error async for found in c.runs(work, "failed")]


@both_forms
@pytest.mark.parametrize("is_awaited", [False, True])
@simulated
async def test_it_gets_the_error_and_the_original_arguments_once(work: Any, is_awaited: bool) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        run = await c.enqueue(work, [0, 0], seconds=1)
        await asyncio.sleep(4)
        assert not reports, "a further attempt follows"
        if not is_awaited:
            await asyncio.sleep(10)
            assert len(reports) == 1
        with pytest.raises(ZeroDivisionError):
            await run.result()
        await asyncio.sleep(10)
        [error] = await errors_of(c, work)
        assert reports == [(error, ([0, 0],), {"seconds": 1})]
        assert reports[0][0].startswith(DIVISION)
        assert attempts == [(1, 2), (2, 2)]


@both_forms
@simulated
async def test_a_timeout_is_a_failure_but_a_success_or_a_cancellation_is_none(work: Any) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(work, [1])
        for force in (False, True):
            running = await c.enqueue(work, [0], seconds=5)
            retrying = await c.enqueue(work, [0, 0])
            await asyncio.sleep(1)
            assert [await run.cancel(force=force) for run in (running, retrying)] == [True, True]
        await c.enqueue(work, [1], seconds=60)
        await asyncio.sleep(40)
        [(error, _, kwargs)] = reports
        assert ("CallTimeout" in error, kwargs) == (True, {"seconds": 60})


@pytest.mark.slow
@simulated
async def test_a_job_that_keeps_crashing_its_node_has_failed() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(endless, "a")
        for count in range(1, CRASHES_MAX + 2):
            await c.until(lambda count=count: len(attempts) == count, 600, "the next attempt")  # type: ignore[misc]
            await c.kill(0)
            await c.start(0)
        await c.until(lambda: bool(reports), 600, "on_failure")
        await c.kill(0)
        await c.start(0)
        await asyncio.sleep(60)
        assert reports == [(*await errors_of(c, endless), ("a",), {})]


@pytest.mark.parametrize("is_archived", [False, True])
@simulated
async def test_each_failure_after_an_operators_retry_counts(is_archived: bool) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        run = await c.enqueue(plain, [0])
        await asyncio.sleep(10)
        if is_archived:
            with pytest.raises(ZeroDivisionError):
                await run.result()
            await asyncio.sleep(5)
        await retry(c, c.ref(plain.actor_class, run.id), run.id)
        await asyncio.sleep(10)
        assert [args for _, args, _ in reports] == [([0],), ([0],)]


@pytest.mark.parametrize("milliseconds", [pytest.param(one, marks=pytest.mark.slow) for one in range(0, 60, 5)])
@simulated
async def test_it_is_saved_with_the_failure(milliseconds: int) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.005)
        await c.enqueue(on_loop, [0, 0])
        await c.until(lambda: len(attempts) == 1, 60, "the first attempt")
        while len(attempts) < 2:  # noqa: ASYNC110
            await asyncio.sleep(0.001)
        await asyncio.sleep(milliseconds / 1000)
        await c.kill(0)
        await c.start(0)
        await asyncio.sleep(90)
        assert len([found async for found in c.runs(report)]) == len(await errors_of(c, on_loop)) == 1


@simulated
async def test_erasing_a_job_enqueues_nothing_and_leaves_an_earlier_on_failure() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        running = await c.enqueue(endless, "a")
        failed = await c.enqueue(delayed, "b")
        await asyncio.sleep(5)
        assert not reports, "it has a delay"
        await c.node(0).run(lambda node: node.erase(node.ref(endless.actor_class, running.id)))
        await c.node(0).run(lambda node: node.erase(node.ref(delayed.actor_class, failed.id)))
        await asyncio.sleep(60)
        assert [args for _, args, _ in reports] == [("b",)]


@simulated
async def test_a_job_fails_even_if_its_on_failure_cannot_be_enqueued() -> None:
    async with cluster(1, hosts=[__name__], config=NodeConfig(max_state_bytes=4096)) as c:
        runs: list[Any] = [await c.enqueue(delayed, "x" * 3900), await c.enqueue(cast("Any", misnamed), order=1)]
        await asyncio.sleep(60)
        assert [await run.status() for run in runs] == ["failed", "failed"]
        assert not reports
        too_large, mismatch = (line.values["error"] for line in c.sim.log if "cannot be enqueued" in line.event)
        assert "max_state_bytes" in too_large
        assert "failing.other_name" in mismatch


def test_a_mistake_is_refused_where_the_job_is_defined() -> None:
    untyped_job: Any = job

    def two(order: int, reason: str) -> None: ...

    def optional(order: int = 0, *, reason: str = "") -> None: ...

    def keyword_only(*, number: int) -> None: ...

    with pytest.raises(TypeError, match="outermost decorator is @job"):
        untyped_job(on_failure=print)
    with pytest.raises(TypeError, match="must take the text of the error, followed by the arguments of"):
        untyped_job(on_failure=with_other_name)(two)
    with pytest.raises(TypeError, match="must take the text"):
        untyped_job(on_failure=with_other_name)(optional)
    untyped_job(on_failure=with_other_name)(keyword_only)


@simulated
async def test_a_check_tries_stored_jobs_on_their_on_failure() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(fitting.using(delay=3600), order=1)
        await c.enqueue(fitting.using(delay=3600), 2)
        await c.kill(0)
        assert (await check(c.sim.store)).problems == []
        [(_, problem)] = (await check_renamed(c.sim.store, "failing.order1", "failing.order2")).problems
        assert "do not fit on_failure=failing.other_name" in problem.cause
        unhosted = await check_renamed(c.sim.store, "failing.order1", "failing.order3")
        [cause] = {problem.cause for _, problem in unhosted.problems}
        assert cause.startswith("a job has on_failure=failing.elsewhere, but this node does not host")


@simulated
async def test_a_check_also_tries_the_jobs_that_are_not_delivered_yet() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.ref(Sender, 1).send()
        await c.kill(0)
        [(_, problem)] = (await check_renamed(c.sim.store, "failing.sent1", "failing.sent2")).problems
        assert "do not fit on_failure=failing.other_name" in problem.cause


@simulated
async def test_the_arguments_need_not_fit_the_failed_job_any_more() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(on_loop, [0], seconds=3)
        await c.until(lambda: len(attempts) == 2, 20, "the last attempt")
        deploy_parameters(on_loop, removed=["seconds"])
        try:
            await asyncio.sleep(10)
        finally:
            deploy_parameters(on_loop)
        assert [(args, kwargs) for _, args, kwargs in reports] == [(([0],), {"seconds": 3})]
