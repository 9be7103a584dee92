"""The rules of ``concurrency=`` that the generated test in tests/simulation/jobs does not reach."""

from __future__ import annotations

import asyncio
import enum
from typing import Any
from unittest.mock import patch
from uuid import UUID

import pytest

from ringcast import (
    At,
    CallCycle,
    Concurrency,
    ConfigError,
    DurableActor,
    NotAllowed,
    RunCancelled,
    WrongArguments,
    handler,
    props,
    start,
    tell,
    using,
)
from ringcast.actors.actor import actor_type
from ringcast.runtime.transport import rpc
from ringcast.testing import Quality, cluster, simulated, wait_for_sent_work
from tests.fake_tables import FakeTables
from tests.simulation.jobs.operating import counts, deploy, retry, stored_entries
from tests.unit.runtime.durable.workflows.jobs import actors, operate

events: list[Any] = []
broken: set[str] = set()


class Region(enum.IntEnum):
    NORTH = 1


def note(event: str) -> None:
    if event in broken:
        raise ValueError(event)
    events.append(event)


class Export(DurableActor[None], name="concurrency.Export", expose=True):
    @handler(resumable=True, concurrency=1)
    async def build(self, name: str, seconds: float = 1) -> str:
        await self.context.step("begin", note, f"+{name}", tries=1)
        await self.context.sleep(seconds, name="work")
        await self.context.step("end", note, f"-{name}")
        return name

    @handler(resumable=True, strict=True, concurrency=Concurrency(1, group_by="tenant", priority="urgency"))
    async def grouped(self, tenant: Any, *, urgency: Any = 0) -> None:
        await self.context.sleep(3, name="renamed" if "deployment" in broken else "work")
        await self.context.step("end", events.append, (self.context.key, tenant))

    former_name = grouped

    @handler(resumable=True, concurrency=5)
    async def limited(self, *path: str) -> None:
        await self.free(*path)

    @handler(resumable=True)
    async def free(self, *path: str) -> None:
        if path:
            await self.context.step("child", getattr(self.context.ref(Export, len(path)), path[0]), *path[1:], tries=1)

    async def send_and_remind(self) -> None:
        await self.context.send(self.build, "sent")
        await self.context.remind("build", At.after(1), self.build, "reminded")


class Hooked(Export, name="concurrency.Hooked", idle_after=100):
    async def on_start(self) -> None:
        note(f"start {self.context.key}")

    async def on_stop(self, reason: str) -> None:
        note(f"{reason} {self.context.key}")


@pytest.fixture(autouse=True)
def reset() -> None:
    events.clear()
    broken.clear()
    deploy(Export, "build", concurrency=1)


def one_at_a_time(*names: str) -> list[str]:
    return [sign + name for name in names for sign in "+-"]


@pytest.mark.parametrize(
    "options",
    [
        {"limit": 0},
        {"limit": True},
        {"limit": "2"},
        {"group_by": 1},
        {"per_group": 1},
        {"group_by": "a", "per_group": 0},
    ],
)
def test_a_wrong_option_is_refused(options: dict[str, Any]) -> None:
    options = {"limit": 1, **options}
    with pytest.raises(ConfigError, match="oncurrency"):
        Concurrency(**options)


def test_a_wrong_name_fails_when_the_class_is_defined() -> None:
    with pytest.raises(TypeError, match="resumable=True"):
        handler(concurrency=1)  # type: ignore[call-overload]
    with pytest.raises(ConfigError, match=r"Misspelt.build .*'tennant'.* it has tenant"):

        class Misspelt(DurableActor[None]):  # pyright: ignore[reportUnusedClass]
            @handler(resumable=True, concurrency=Concurrency(1, group_by="tennant"))
            async def build(self, tenant: str) -> None: ...


@simulated
async def test_calls_that_could_get_no_slot_are_refused() -> None:
    async with cluster(1) as c:
        for tenant, urgency in [(None, 0), (1.5, 0), (True, 0), ("a", "high"), ("a", 2**63)]:
            with pytest.raises(WrongArguments, match=r"its group|its priority"):
                await start(c.ref(Export, 1).grouped, tenant, urgency=urgency)
        with pytest.raises(NotAllowed, match="keyed actor"):
            await (await c.node(0).spawn(props(Export))).build("a")
        assert [run async for run in c.runs(Export)] == []


@simulated
async def test_groups_of_any_value_take_turns_under_either_name_of_the_handler() -> None:
    tenants = ["\0 é" * 2000, 2**70, UUID(int=1)]
    async with cluster(1) as c:
        await start(c.ref(Export, 0).grouped, "first")
        for tenant in tenants:
            await start(c.ref(Export, Region.NORTH).grouped, tenant)
            await start(c.ref(Export, 2).former_name, tenant=tenant, urgency=1)
        await asyncio.sleep(25)
        assert events[1:] == [(key, tenant) for key in (2, 1) for tenant in tenants]
        assert events[-1][0] is Region.NORTH


@simulated
async def test_every_kind_of_call_shares_the_limit() -> None:
    async with cluster(2) as c:
        session = FakeTables[int]()()
        await c.send(session, c.ref(Export, "a").build, "committed")
        await session.commit()
        await tell(c.ref(Export, "b").build, "told")
        await c.ref(Export, "c").send_and_remind()
        await c.ref(Export, "d").free("build", "child")
        assert await c.ref(Export, "e").build("asked") == "asked"
        await c.until(lambda: len(events) == 12, 10, "six runs")
        assert events == one_at_a_time(*(event[1:] for event in events[::2]))


@simulated
async def test_queued_runs_leave_memory_and_crashes_do_not_count_against_them() -> None:
    async with cluster(1) as c:
        for key in range(10):
            await start(c.ref(Export, key).build, str(key), 0 if key else 3600)
        await asyncio.sleep(4)
        assert actors(c) == 2  # the queue, and the run that has the slot
        for _ in range(7):
            await c.kill(0)
            await c.start(0)
            await asyncio.sleep(1)
            assert actors(c) == 1
        await c.skip(3600)
        await asyncio.sleep(4)
        assert (events, actors(c)) == (one_at_a_time(*"0123456789"), 1)


@simulated
async def test_skipping_time_works_a_queue_off_in_the_order_of_the_starts() -> None:
    async with cluster(3) as c:
        for name in "abcd":
            await start(c.ref(Export, name).build, name, 3600)
        await c.skip(4 * 3600 + 60)
        assert events == one_at_a_time(*"abcd")


@simulated
async def test_a_test_waits_while_a_slot_passes_to_the_next_run() -> None:
    async with cluster(3) as c:
        c.sim.network.quality = Quality(0.15, 0)
        await asyncio.gather(*(start(c.ref(Export, name).build, name, 0) for name in "abcdef"))
        await wait_for_sent_work(c)
        assert len(events) == 12


@simulated
async def test_a_run_asks_for_a_slot_when_it_is_next_at_its_actor() -> None:
    deploy(Export, "build", concurrency=1, overlap="queue")
    async with cluster(1) as c:
        runs = [await start(c.ref(Export, name[0]).build, name) for name in ("a1", "a2", "a3", "b1", "b2")]
        await runs[3].cancel()
        await asyncio.sleep(0.1)
        assert counts(c) == (1, 1)
        await runs[2].result()
        assert events == one_at_a_time("a1", "b2", "a2", "a3")


@pytest.mark.parametrize(("overlap", "survivor"), [("replace", "c"), ("skip", "b")])
@simulated
async def test_a_queued_run_is_replaced_or_joined(overlap: str, survivor: str) -> None:
    deploy(Export, "build", concurrency=1, overlap=overlap)
    async with cluster(1) as c:
        await start(c.ref(Export, 0).build, "a")
        await start(c.ref(Export, 1).build, "b")
        assert await c.ref(Export, 1).build("c") == survivor
        assert events == one_at_a_time("a", survivor)


@simulated
async def test_overlap_that_is_added_later_applies_to_queued_runs() -> None:
    async with cluster(1) as c:
        for name in "abc":
            await start(c.ref(Export, 0).build, name, 10)
        await asyncio.sleep(1)
        await c.leave(0)
        deploy(Export, "build", concurrency=3, overlap="queue")
        await c.start(0)
        await asyncio.sleep(35)
        assert (events, stored_entries(c)) == (one_at_a_time(*"abc"), 0)


@simulated
async def test_adding_the_option_leaves_started_runs_alone_and_removing_it_starts_all() -> None:
    deploy(Export, "build")
    async with cluster(1) as c:
        await start(c.ref(Export, "early").build, "early", 1000)
        deploy(Export, "build", concurrency=1)
        for number in range(140):  # more than one write of the queue starts
            await start(c.ref(Export, number % 7).build, str(number), 1000)
        await asyncio.sleep(1)
        assert events == ["+early", "+0"]
        deploy(Export, "build")
        await c.until(lambda: len(events) == 141 and not stored_entries(c), 60, "all runs")


@simulated
async def test_after_a_renaming_both_queues_have_the_full_limit_until_the_old_one_is_empty() -> None:
    async with cluster(1) as c:
        old = [await start(c.ref(Export, key).grouped, "a") for key in range(2)]
        with patch.dict(actor_type(Export).messages) as messages:
            messages["grouped"] = messages.pop("grouped")  # Of a handler's names, the first one is that of its queue.
            new = [await start(c.ref(Export, key).former_name, "a") for key in range(2, 4)]
            await asyncio.sleep(1)
            assert [await run.status() == "queued" for run in old + new] == [False, True, False, True]
            await c.until(lambda: len(events) == 4 and not stored_entries(c), 60, "all runs")


@simulated
async def test_a_run_that_is_retried_from_the_archive_queues_again() -> None:
    async with cluster(1) as c:
        broken.add("+a")
        failed = await start(c.ref(Export, 0).build, "a")
        with pytest.raises(ValueError, match="a"):
            await failed.result()
        broken.clear()
        await start(c.ref(Export, 1).build, "b", 25)
        await retry(c, c.ref(Export, 0), failed.id)
        assert await failed.status() == "queued"
        await asyncio.sleep(30)
        assert events == one_at_a_time("b", "a")


@simulated
async def test_a_blocked_run_keeps_its_slot_until_it_is_dropped() -> None:
    async with cluster(1) as c:
        for key in range(2):
            await start(c.ref(Export, key).grouped, "a")
        await asyncio.sleep(1)
        await c.leave(0)
        broken.add("deployment")
        await c.start(0)
        await asyncio.sleep(45)
        report = await c.node(0).run(lambda node: node._instance.reports.answer("report", {}))
        [queue] = report["run_queues"]
        assert 45 < queue.pop("oldest_wait_seconds") < c.now
        assert queue == {"name": "concurrency.Export.grouped", "limit": 1, "running": 1, "blocked": 1, "queued": 1}
        [blocked] = (await operate(c, "unsent"))["messages"]
        await operate(c, "drop sent", [blocked["id"]])
        await asyncio.sleep(4)
        assert events == [(1, "a")]


@simulated
async def test_cancelling_and_erasing_remove_the_entries_at_once() -> None:
    async with cluster(2) as c:
        runs = [await start(c.ref(Export, name[0]).build, name, 100) for name in ("a1", "a2", "b")]
        await asyncio.sleep(3)
        await runs[2].cancel()
        with pytest.raises(RunCancelled):
            await runs[2].result()
        await c.erase(c.ref(Export, "a"))
        assert (events, stored_entries(c)) == (["+a1"], 0)


@simulated
async def test_a_descendant_that_needs_an_ancestors_limit_raises() -> None:
    async with cluster(2) as c:
        root = using(c.ref(Export, "root"), timeout=60)
        for path in (["limited"], ["free", "free", "limited"]):
            with pytest.raises(CallCycle, match=r"root.* holds a slot"):
                await root.limited(*path)
        await root.free("limited", "free", "build", "another queue")
        assert events == one_at_a_time("another queue")


@simulated(tls=True)
async def test_a_client_starts_runs_that_are_replayed_after_each_step() -> None:
    async with cluster(2, replay=True) as c:
        client = await c.client()
        runs = [await start(client.ref(Export, name).build, name) for name in "abcd"]
        assert (await runs[-1].result(), events) == ("d", one_at_a_time(*"abcd"))


@pytest.mark.parametrize("is_killed", [False, True])
@simulated
async def test_start_returns_and_the_run_survives_while_its_queue_is_unavailable(is_killed: bool) -> None:
    async with cluster(2) as c:
        await c.ref(Export, 0).build("a")
        [home] = [node for node in c.nodes if node.node._parts.durable.runs.run_queues.keepers()]
        key = next(key for key in range(1, 100) if c.owner(c.ref(Export, key)) is not home)
        broken.add("+failed")  # Polls skip an idle actor that has a failed run.
        await start(c.ref(Export, key).build, "failed")
        await asyncio.sleep(0.5)
        await c.cut_store(home)
        await start(using(c.ref(Export, key), timeout=3).build, "b")
        await asyncio.sleep(20)
        if is_killed:
            await c.kill(c.owner(c.ref(Export, key)))
        await c.heal_store()
        await c.until(lambda: events == one_at_a_time("a", "b"), 60, "the second run")


@simulated(tls=True)
async def test_a_class_that_is_sent_by_value() -> None:
    class Local(DurableActor[None], name="concurrency.Local"):
        @handler(resumable=True, concurrency=1)
        async def work(self) -> None:
            await self.context.sleep(2, name="work")

    async with cluster(3) as c:
        began = c.now
        await asyncio.gather(*(c.ref(Local, key).work() for key in range(5)))
        assert c.now - began == pytest.approx(10, abs=0.5)


@simulated
async def test_a_chosen_idle_after_applies_between_jobs_but_not_in_the_queue() -> None:
    async with cluster(1) as c:
        for name in "ab":
            await start(c.ref(Hooked, name).build, name, 10)
        await asyncio.sleep(90)
        assert [event for event in events if event.startswith("idle")] == ["idle b"]
        await c.until(lambda: "idle a" in events, 100, "the usual deactivation")


@simulated
async def test_an_entry_that_outlives_an_erasure_does_not_activate_the_actor() -> None:
    async with cluster(2) as c:
        await start(c.ref(Hooked, "a").build, "a", 100)
        [home] = [node for node in c.nodes if node.node._parts.durable.runs.run_queues.keepers()]
        key = next(key for key in range(100) if c.owner(c.ref(Hooked, key)) is not home)
        await start(c.ref(Hooked, key).build, "erased")
        await c.cut_store(home)
        await c.owner(c.ref(Hooked, key)).run(lambda node: node.erase(node.ref(Hooked, key)))
        for node in c.nodes:
            await c.kill(node)
        await c.heal_store()
        events.clear()
        deploy(Hooked, "build", concurrency=2)  # The entry gets a slot before any check has read its row.
        try:
            for node in c.nodes:
                await c.start(node)
            await asyncio.sleep(30)
        finally:
            deploy(Hooked, "build", concurrency=1)
        assert f"start {key}" not in events
        assert counts(c) == (1, 0)


@simulated
async def test_a_slot_whose_actor_cannot_start_is_reported_as_blocked() -> None:
    async with cluster(1) as c:

        async def blocked() -> int:
            report = await c.node(0).run(lambda node: node._instance.reports.answer("report", {}))
            return sum(queue["blocked"] for queue in report["run_queues"])

        for name in "ab":
            await start(c.ref(Hooked, name).build, name, 10)
        broken.add("start b")
        await asyncio.sleep(70)
        assert await blocked() == 1
        broken.clear()
        await c.until(lambda: "+b" in events, 90, "the second run")
        assert await blocked() == 0


@simulated
async def test_a_start_is_understood_as_the_release_before_repeats_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async with cluster(2) as c:
        monkeypatch.setattr(rpc, "START_QUEUED_RUN", rpc.RpcMethod("restart_job"))
        for name in "abcd":
            assert await c.ref(Export, name).build(name) == name
