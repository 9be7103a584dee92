"""Jobs without an actor: what they store, what wakes the actor, and how sent jobs are admitted."""

from __future__ import annotations

import asyncio
import re
import time
from collections.abc import Awaitable, Callable, Iterator
from contextvars import ContextVar
from typing import Any

import msgpack
import pytest
from opentelemetry import trace

from benchmarks.overload.goodput import compute
from ringcast import (
    CallTimeout,
    CodecError,
    Concurrency,
    DurableActor,
    Node,
    NodeConfig,
    current_job,
    current_run,
    job,
)
from ringcast.runtime.durable.enqueue.outbox import EnqueuedOutbox
from ringcast.runtime.durable.workflows.history.status import CRASHES_MAX
from ringcast.runtime.jobs.job_actor import JobActor
from ringcast.runtime.jobs.short import job as short_job
from ringcast.runtime.jobs.short.service import ShortJobs
from ringcast.testing import Cluster, cluster, run, simulated
from tests.fake_tables import FakeTables
from tests.job_paths import short_jobs
from tests.simulation.jobs.operating import counts, reports_of
from tests.unit.runtime.places import eventually, new_cluster
from tests.unit.runtime.recorded_spans import Recording

begun: list[Any] = []
woken: list[str] = []
tenant: ContextVar[str] = ContextVar("tenant", default="none")


@pytest.fixture(autouse=True)
def _record_actors(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:  # pyright: ignore[reportUnusedFunction]
    def initial_state(actor: JobActor) -> None:
        woken.append(type(actor).__ringcast_job__.name)

    monkeypatch.setattr(JobActor, "initial_state", initial_state)
    yield
    begun.clear()
    woken.clear()


@job(name="short.on_loop", concurrency=4)
async def on_loop(label: Any, seconds: float = 0, *, fails: bool = False) -> Any:
    begun.append(label)
    await asyncio.sleep(seconds)
    if fails:
        raise ValueError(label)
    return label


@job(name="short.plain", concurrency=4)
def plain(label: Any, seconds: float = 0, *, fails: bool = False) -> Any:
    begun.append(label)
    time.sleep(seconds)
    if fails:
        raise ValueError(label)
    return label


@job(name="short.grouped", concurrency=Concurrency(2, group_by="name", priority="urgency"))
async def grouped(name: str, urgency: int) -> str:
    return name * urgency


@job(name="short.kept", keep=3600)
async def kept(name: str, urgency: int) -> str:
    return name * urgency


@job(name="short.emitting")
async def emitting() -> str:
    running = current_job()
    assert running is not None
    running.emit([1])
    try:
        running.emit(object())
    except CodecError as error:
        return str(error)
    return ""


@job(name="short.hurried", timeout=0.5)
async def hurried() -> None:
    try:
        await asyncio.sleep(10)
    finally:
        await asyncio.sleep(3)
        begun.append("cleaned up")


@job(name="short.observing")
async def observing(waits_for_actor: bool) -> list[Any]:
    await asyncio.sleep(0.05)
    await eventually(lambda: bool(woken) or not waits_for_actor, 30)
    trace.get_tracer("app").start_span("inside").end()
    this_run = current_run()
    assert this_run is not None
    return [tenant.get(), this_run.try_number, await this_run.context.ref(Counter, 0).add()]


class Counter(DurableActor[int], name="short.Counter"):
    def initial_state(self) -> int:
        return 0

    async def add(self) -> int:
        self.state += 1
        begun.append("added")
        return self.state


both_forms = pytest.mark.parametrize("work", [plain, on_loop], ids=["plain", "async"])


async def pause(c: Cluster, function: Any, *, is_paused: bool) -> None:
    await c.node(0).run(lambda node: node._parts.durable.pause_run_queue(function.name, "run", is_paused=is_paused))


async def send(c: Cluster, function: Any, labels: Any) -> list[str]:
    session = FakeTables[int]()()
    ids = [await c.send(session, function, label) for label in labels]
    await session.commit()
    return ids


async def listed(c: Cluster, function: Any, status: Any) -> list[str]:
    return [found.id async for found in c.runs(function, status)]


# ---- what is stored ----


def masked(value: Any) -> Any:
    """Return stored bytes in a readable form, with the length of each random id and time in its place."""
    if isinstance(value, bytes):
        try:
            return ["packed", len(value), masked(msgpack.unpackb(value))]
        except ValueError, msgpack.UnpackException:
            return masked(value.decode("latin-1"))
    if isinstance(value, str):
        return re.sub(r"[0-9a-f]{8,}", lambda found: f"<{len(found[0])}>", value)
    if isinstance(value, dict):
        return {masked(key): masked(one) for key, one in value.items()}
    if isinstance(value, list | tuple):
        return [masked(one) for one in value]
    is_time = isinstance(value, int | float) and value > 1e9
    return f"<{type(value).__name__}, {(value - time.time()) // 1800 if value < 1e11 else ''}>" if is_time else value


def stored(c: Cluster, name: str) -> list[str]:
    """Return all rows, replies, items and entries of a function and of its queue."""
    store = c.sim.store
    found: list[Any] = []
    for id, row in store._rows.items():
        replies = [(key, reply, expires) for key, (_, reply, expires) in row.replies.items()]
        found.append((id, row.schema, row.payload, row.due, replies))
    for id, items in store._items.items():
        found += [(id, *item) for item in items.page(None, 1000)]
    return sorted(repr(masked(one)) for one in found if name in one[0])


@pytest.mark.parametrize(
    "function", [grouped, kept, kept.using(idempotency_key="k")], ids=["grouped", "kept", "with a key"]
)
def test_both_paths_store_the_same_bytes(function: Any) -> None:
    def stages(is_short: bool) -> list[list[str]]:
        found: list[list[str]] = []

        async def main() -> None:
            async with cluster(1, hosts=[__name__]) as c:
                await pause(c, function, is_paused=True)
                await c.enqueue(function, "acme", urgency=2)
                for _ in ("queued", "done"):
                    await asyncio.sleep(short_job.QUEUED_SECONDS + 5)
                    found.append(stored(c, function.name))
                    await pause(c, function, is_paused=False)

        with short_jobs(is_short):
            run(main)
        assert bool(woken) != is_short
        return found

    queued, done = stages(is_short=True)
    assert "acme" in str(queued)
    assert "acmeacme" in str(done)
    assert [queued, done] == stages(is_short=False)


# ---- what needs no actor ----


@both_forms
@simulated
async def test_jobs_that_succeed_get_no_actor_and_are_counted(work: Any) -> None:
    async with cluster(2, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.005)
        await send(c, work, range(20))
        assert await (await c.enqueue(work, "awaited", 0.1)).result() == "awaited"
        await asyncio.sleep(60)
        assert sorted(begun, key=str) == sorted([*range(20), "awaited"], key=str)
        assert len(await listed(c, work, "done")) == 21
        assert not woken
        assert counts(c) == (0, 0)
        tallies = [node.node._parts.durable.runs.ended_jobs.tallies[f"{work.name}.run"] for node in c.running]
        assert sum(tally.by_status["done"] for tally in tallies) == 21
        assert sum(tally.seconds for tally in tallies) == pytest.approx(0.1, abs=0.05)
        classes = [one for report in await reports_of(c) for one in report["classes"] if one["name"] == work.name]
        assert sum(one["turns"] for one in classes) >= 21
        assert sum(one["actors"] for one in classes) == 0


@simulated
async def test_the_handlers_timings_include_jobs_without_an_actor() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await reports_of(c)  # A node measures only while somebody asks.
        for number in range(5):
            await (await c.enqueue(on_loop, number, 0.3)).result()
        await asyncio.sleep(2)
        [report] = await reports_of(c)
        [of_job] = [one for one in report["classes"] if one["name"] == on_loop.name]
        assert not woken
        assert of_job["handlers"]["run"]["counts"][4] >= 5


@simulated
async def test_a_node_with_middleware_gives_each_job_an_actor() -> None:
    async def passing(call: Any, proceed: Callable[[], Awaitable[Any]]) -> Any:
        begun.append(call.method)
        return await proceed()

    async with cluster(1, hosts=[__name__], middleware=[passing]) as c:
        assert await (await c.enqueue(on_loop, "a")).result() == "a"
        assert begun == ["run", "a"]


@pytest.mark.parametrize("is_woken", [False, True])
async def test_a_job_has_one_span_and_the_carried_variables(is_woken: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(short_job, "WAKE_AFTER", 0.01 if is_woken else 60)
    spans = Recording(monkeypatch)
    config = NodeConfig(tracing=True, task_slots=0)
    options: dict[str, Any] = {"discovery": [], "listen": "127.0.0.1:0", "hosts": [__name__], "carry": [tenant]}
    async with Node(cluster=new_cluster(), store="memory:", config=config, **options) as node:
        with trace.get_tracer("app").start_as_current_span("request") as request:
            token = tenant.set("acme")
            handle = await node.enqueue(observing, is_woken)
            tenant.reset(token)
        await eventually(lambda: "added" in begun, 30)
        assert bool(woken) == is_woken
        assert await handle.result() == ["acme", 1, 1]
    [of_job] = [span for span in spans.named() if span.name == "short.observing/run"]
    inside = await spans.one("inside")
    assert of_job.context is not None
    assert inside.parent is not None
    assert inside.parent.span_id == of_job.context.span_id
    assert of_job.context.trace_id == request.get_span_context().trace_id


# ---- what wakes the actor ----


@both_forms
@pytest.mark.parametrize("status", ["queued", "running", None])
@simulated
async def test_a_job_that_has_started_is_listed_as_running(work: Any, status: Any) -> None:
    async with cluster(3, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.002)
        ids = [(await c.enqueue(work, number, 0.9)).id for number in range(5)]
        assert len(begun) == 4
        assert not woken
        found = {one.id: one.status async for one in c.runs(work, status)}
        expected = dict.fromkeys(ids[:4], "running") | {ids[4]: "queued"}
        assert found == {id: its_status for id, its_status in expected.items() if status in (None, its_status)}
        await asyncio.sleep(5)
        assert begun == list(range(5))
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
        assert handle.id not in str([*c.sim.store._rows, *c.sim.store._items])
        assert counts(c) == (0, 0)


@simulated
async def test_a_job_crashes_its_node_six_times() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.enqueue(on_loop, "a", 1e6)
        for count in range(1, CRASHES_MAX + 2):
            await c.until(lambda count=count: len(begun) == count, 600, "the next attempt")  # type: ignore[misc]
            assert count > 1 or not woken
            await c.kill(0)
            await c.start(0)
        await asyncio.sleep(60)
        assert len(begun) == 6
        assert len(await listed(c, on_loop, "failed")) == 1


# ---- other calls beside a burst ----


@job(name="short.computing", concurrency=16)
async def computing(number: int, wait: float) -> None:
    begun.append(number)
    await asyncio.sleep(wait)
    compute(0.03)


@pytest.mark.parametrize("wait", [0, pytest.param(0.01, marks=pytest.mark.slow)])
def test_urgent_calls_wait_no_longer_beside_short_jobs_than_beside_actors(wait: float) -> None:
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
    with short_jobs(False):
        delay_with_actors, duration_with_actors = run(main)
    assert delay <= delay_with_actors
    # The simulation charges nothing for an actor, which really takes about 5 ms of the loop.
    assert duration <= duration_with_actors + jobs * 0.005


# ---- sent jobs ----


@simulated
async def test_a_slow_node_holds_up_only_its_own_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    admit_sent = ShortJobs.admit_sent
    slow_nodes: list[str] = []
    offered: list[int] = []

    async def admit_slowly(self: ShortJobs, *args: Any) -> list[str]:
        if self._host.node_id in slow_nodes:
            offered.append(len(args[-1]))
            await asyncio.sleep(3)
        return await admit_sent(self, *args)

    monkeypatch.setattr(ShortJobs, "admit_sent", admit_slowly)
    async with cluster(2, hosts=[__name__]) as c:
        await send(c, on_loop, ["first"])
        await c.until(lambda: bool(begun), 10, "the first job")
        slow_nodes.append(c.node(1).id)
        of_fast_node: set[int] = set()
        for start in (0, 20, 40):
            ids = await send(c, on_loop, range(start, start + 20))
            owners = [c.owner(c.ref(on_loop.actor_class, id)) for id in ids]
            of_fast_node |= {start + index for index, owner in enumerate(owners) if owner is c.node(0)}
            await asyncio.sleep(0.3)
            assert set(begun[1:]) == of_fast_node
        assert len(offered) == 1
        await asyncio.sleep(10)
        assert sorted(begun[1:]) == list(range(60))


@pytest.mark.slow
@simulated
async def test_a_backlog_of_jobs_waits_in_the_store_and_lets_other_messages_pass() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        await c.degrade_store(delay=0.05)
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


@simulated
async def test_a_late_admission_does_not_undo_an_erasure(monkeypatch: pytest.MonkeyPatch) -> None:
    admit_sent = ShortJobs.admit_sent
    requests: list[tuple[ShortJobs, tuple[Any, ...]]] = []

    async def record(self: ShortJobs, *args: Any) -> list[str]:
        requests.append((self, args))
        return await admit_sent(self, *args)

    monkeypatch.setattr(ShortJobs, "admit_sent", record)
    async with cluster(1, hosts=[__name__]) as c:
        [id] = await send(c, on_loop, ["a"])
        await asyncio.sleep(5)
        assert await c.erase(c.ref(on_loop.actor_class, id))
        [(jobs, args)] = requests
        assert await c.node(0).run(lambda _: admit_sent(jobs, *args)) == []
        await asyncio.sleep(120)
        assert begun == ["a"]
        assert id not in str([*c.sim.store._rows, *c.sim.store._items])


@pytest.mark.parametrize("erases", [False, True])
@simulated
async def test_a_message_that_comes_again_starts_no_second_job(erases: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    write = EnqueuedOutbox.write
    fails_until: list[float] = []

    async def write_later(self: EnqueuedOutbox, *args: Any) -> str | None:
        return "the store is away" if time.time() < fails_until[0] else await write(self, *args)

    monkeypatch.setattr(EnqueuedOutbox, "write", write_later)
    async with cluster(1, hosts=[__name__]) as c:
        fails_until.append(time.time() + 2)
        [id] = await send(c, on_loop, ["a"])
        await c.until(lambda: bool(begun), 1.5, "the job")
        if erases:
            assert await c.erase(c.ref(on_loop.actor_class, id))
        await asyncio.sleep(60)
        assert begun == ["a"]
        assert await listed(c, on_loop, None) == ([] if erases else [id])
