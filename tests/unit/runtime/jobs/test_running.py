"""A running job: how it is counted, listed, traced and ended, and what it leaves to other work."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Any

import pytest
from opentelemetry import trace

from benchmarks.overload.goodput import compute
from ringcast import (
    CallTimeout,
    CodecError,
    DurableActor,
    Node,
    NodeConfig,
    current_job,
    current_run,
    job,
)
from ringcast.runtime.jobs.ledger.holders import LOSSES_MAX
from ringcast.testing import Cluster, cluster, run, simulated
from tests.fake_tables import FakeTables
from tests.simulation.jobs.operating import counts, queue_node, reports_of
from tests.unit.runtime.places import eventually, new_cluster
from tests.unit.runtime.recorded_spans import Recording

begun: list[Any] = []
tenant: ContextVar[str] = ContextVar("tenant", default="none")


@pytest.fixture(autouse=True)
def _forget_jobs() -> Iterator[None]:
    yield
    begun.clear()


@job(name="running.on_loop", concurrency=4)
async def on_loop(label: Any, seconds: float = 0, *, fails: bool = False) -> Any:
    begun.append(label)
    await asyncio.sleep(seconds)
    if fails:
        raise ValueError(label)
    return label


@job(name="running.plain", concurrency=4)
def plain(label: Any, seconds: float = 0, *, fails: bool = False) -> Any:
    begun.append(label)
    time.sleep(seconds)
    if fails:
        raise ValueError(label)
    return label


@job(name="running.emitting")
async def emitting() -> str:
    running = current_job()
    assert running is not None
    running.emit([1])
    try:
        running.emit(object())
    except CodecError as error:
        return str(error)
    return ""


@job(name="running.hurried", timeout=0.5)
async def hurried() -> None:
    try:
        await asyncio.sleep(10)
    finally:
        await asyncio.sleep(3)
        begun.append("cleaned up")


@job(name="running.observing")
async def observing() -> list[Any]:
    await asyncio.sleep(0.05)
    trace.get_tracer("app").start_span("inside").end()
    this_run = current_run()
    assert this_run is not None
    return [tenant.get(), this_run.try_number, await this_run.context.ref(Counter, 0).add()]


class Counter(DurableActor[int], name="running.Counter"):
    def initial_state(self) -> int:
        return 0

    async def add(self) -> int:
        self.state += 1
        begun.append("added")
        return self.state


both_forms = pytest.mark.parametrize("work", [plain, on_loop], ids=["plain", "async"])


async def send(c: Cluster, function: Any, labels: Any) -> list[str]:
    session = FakeTables[int]()()
    ids = [await c.send(session, function, label) for label in labels]
    await session.commit()
    return ids


async def listed(c: Cluster, function: Any, status: Any) -> list[str]:
    return [found.id async for found in c.runs(function, status)]


@both_forms
@simulated
async def test_jobs_that_succeed_are_counted(work: Any) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.005)
        await send(c, work, range(20))
        assert await (await c.enqueue(work, "awaited", 0.1)).result() == "awaited"
        await asyncio.sleep(60)
        assert sorted(begun, key=str) == sorted([*range(20), "awaited"], key=str)
        assert len(await listed(c, work, "done")) == 21
        assert counts(c) == (0, 0)
        tallies = [
            node.node._parts.durable.runs.ended_jobs.tallies[f"{work.name}.run"] for node in [queue_node(c, work)]
        ]
        assert sum(tally.by_status["done"] for tally in tallies) == 21
        assert sum(tally.seconds for tally in tallies) == pytest.approx(0.1, abs=0.05)
        classes = [one for report in await reports_of(c) for one in report["classes"] if one["name"] == work.name]
        assert sum(one["turns"] for one in classes) >= 21
        assert sum(one["actors"] for one in classes) == 0


@simulated
async def test_the_handlers_timings_include_jobs() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await reports_of(c)  # A node measures only while somebody asks.
        for number in range(5):
            await (await c.enqueue(on_loop, number, 0.3)).result()
        await asyncio.sleep(2)
        [report] = await reports_of(c)
        [of_job] = [one for one in report["classes"] if one["name"] == on_loop.name]
        assert of_job["handlers"]["run"]["counts"][4] >= 5


@simulated
async def test_middleware_sees_each_attempt_once() -> None:
    async def passing(call: Any, proceed: Callable[[], Awaitable[Any]]) -> Any:
        begun.append(call.method)
        return await proceed()

    async with cluster(1, hosts=[__name__], middleware=[passing]) as c:
        assert await (await c.enqueue(on_loop, "a")).result() == "a"
        assert begun == ["run", "a"]


async def test_a_job_has_one_span_and_the_carried_variables(monkeypatch: pytest.MonkeyPatch) -> None:
    spans = Recording(monkeypatch)
    config = NodeConfig(tracing=True, task_slots=0)
    options: dict[str, Any] = {"discovery": [], "listen": "127.0.0.1:0", "hosts": [__name__], "carry": [tenant]}
    async with Node(cluster=new_cluster(), store="memory:", config=config, **options) as node:
        with trace.get_tracer("app").start_as_current_span("request") as request:
            token = tenant.set("acme")
            handle = await node.enqueue(observing)
            tenant.reset(token)
        await eventually(lambda: "added" in begun, 30)
        assert await handle.result() == ["acme", 1, 1]
    [of_job] = [span for span in spans.named() if span.name == "running.observing/run"]
    inside = await spans.one("inside")
    assert of_job.context is not None
    assert inside.parent is not None
    assert inside.parent.span_id == of_job.context.span_id
    assert of_job.context.trace_id == request.get_span_context().trace_id


@both_forms
@pytest.mark.parametrize("status", ["queued", "running", None])
@simulated
async def test_a_job_that_has_started_is_listed_as_running(work: Any, status: Any) -> None:
    async with cluster(3, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.002)
        ids = [(await c.enqueue(work, number, 0.9)).id for number in range(5)]
        await asyncio.sleep(0.1)
        assert len(begun) == 4
        found = {one.id: one.status async for one in c.runs(work, status)}
        expected = dict.fromkeys(ids[:4], "running") | {ids[4]: "queued"}
        assert found == {id: its_status for id, its_status in expected.items() if status in (None, its_status)}
        await asyncio.sleep(5)
        assert sorted(begun) == list(range(5))
        assert len(await listed(c, work, "done")) == 5


@both_forms
@pytest.mark.parametrize("waits", [True, False])
@simulated
async def test_only_a_failure_that_nobody_hears_of_is_put_aside(work: Any, waits: bool) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        handle = await c.enqueue(work, "a", 0.5, fails=True)
        with pytest.raises(ValueError if waits else CallTimeout):
            await handle.result(None if waits else 0.1)
        await asyncio.sleep(5)
        [found] = [one async for one in c.runs(work, "failed")]
        assert (found.ended is not None) == waits
        assert begun == ["a"]


@simulated
async def test_an_item_is_checked_when_it_is_emitted() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handle = await c.enqueue(emitting)
        assert "its step 'run' emits an item that cannot be stored" in await handle.result()
        assert [event.item async for event in handle.follow()] == [[1]]


@simulated
async def test_a_timeout_cancels_the_function_once() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        with pytest.raises(CallTimeout, match=r"try 1 of its step 'run' has not ended within its timeout of 0\.5 s"):
            await (await c.enqueue(hurried)).result()
        assert begun == ["cleaned up"]


@both_forms
@pytest.mark.parametrize("fails", [False, True])
@pytest.mark.parametrize("event", ["join", "leave", "outage", "lost answers"])
@simulated
async def test_no_attempt_is_repeated_for_a_move_or_an_outage(work: Any, fails: bool, event: str) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.002)
        for number in range(8):
            await c.enqueue(work, number, 0.4, fails=fails)
        if event in ("join", "leave"):
            await (c.add() if event == "join" else c.leave(0))
        else:
            await c.degrade_store(refuses=1) if event == "outage" else await c.degrade_store(unanswered=1)
            await asyncio.sleep(0.6)
            await c.degrade_store(delay=0.002)
        await asyncio.sleep(60)
        assert sorted(begun) == list(range(8))
        assert len(await listed(c, work, "failed" if fails else "done")) == 8
        assert counts(c) == (0, 0)


@both_forms
@simulated
async def test_a_running_job_can_be_erased(work: Any) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handle = await c.enqueue(work, "a", 0.5)
        await asyncio.sleep(0.1)
        assert await c.erase(c.ref(work.actor_class, handle.id))
        await asyncio.sleep(60)
        assert begun == ["a"]
        assert not [key for items in c.sim.store._items.values() for key, _ in items.page(None, 99) if handle.id in key]
        assert counts(c) == (0, 0)


@simulated
async def test_a_job_crashes_its_node_six_times() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(on_loop, "a", 1e6)
        for count in range(1, LOSSES_MAX + 1):
            await c.until(lambda count=count: len(begun) == count, 600, "the next attempt")  # type: ignore[misc]
            await c.kill(0)
            await c.start(0)
        await asyncio.sleep(60)
        assert len(begun) == 6
        assert len(await listed(c, on_loop, "failed")) == 1


# ---- other calls beside a burst ----


@job(name="running.computing", concurrency=16)
async def computing(number: int, wait: float) -> None:
    begun.append(number)
    await asyncio.sleep(wait)
    compute(0.03)


@pytest.mark.parametrize("wait", [0, pytest.param(0.01, marks=pytest.mark.slow)])
def test_urgent_calls_do_not_wait_for_a_batch_of_jobs_that_compute(wait: float) -> None:
    jobs = 96

    async def burst_and_calls(node: Node) -> tuple[float, float]:
        """Return the mean seconds of a call, and those of the whole burst."""
        began = time.monotonic()
        burst = asyncio.gather(*(node.enqueue(computing, number, wait) for number in range(jobs)))
        delays: list[float] = []
        while jobs - 1 not in begun:
            due = time.monotonic() + 0.05
            await asyncio.sleep(0.05)
            await node.ref(Counter, 0).add()
            delays.append(time.monotonic() - due)
        for handle in (await burst)[-16:]:
            await handle.result()
        return sum(delays) / len(delays), time.monotonic() - began

    async def main() -> tuple[float, float]:
        begun.clear()
        async with cluster(1, hosts=[__name__]) as c:
            await c.degrade_store(delay=0.002)
            return await c.node(0).run(burst_and_calls)

    delay, duration = run(main)
    assert delay <= 4 * 0.03, "a batch has 16 jobs"
    assert duration <= 1.25 * jobs * 0.03


# ---- sent jobs ----


@pytest.mark.slow
@simulated
async def test_a_backlog_of_jobs_waits_in_the_store_and_lets_other_messages_pass() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.4)
        session = FakeTables[int]()()
        for number in range(1500):
            await c.send(session, on_loop, number, 100)
        await session.commit()
        await asyncio.sleep(0.5)
        session = FakeTables[int]()()
        await c.send(session, c.ref(Counter, 0).add)
        await session.commit()
        await c.until(lambda: "added" in begun, 10, "the other message")
        assert sum(counts(c)) < 1200
        await c.until(lambda: sum(counts(c)) == 1500, 60, "the rest")
        for node in c.running:
            await c.kill(node)


@pytest.mark.parametrize("fault", ["refuses", "unanswered"])
@simulated
async def test_a_message_starts_one_job_although_the_store_fails(fault: str) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        await c.degrade_store(**{fault: 0.5})
        ids = await send(c, on_loop, range(20))
        await asyncio.sleep(20)
        await c.degrade_store()
        await asyncio.sleep(60)
        assert sorted(begun) == list(range(20))
        assert sorted(await listed(c, on_loop, "done")) == sorted(ids)
