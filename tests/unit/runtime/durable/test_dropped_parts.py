"""An actor behaves the same after it has dropped its unused workflows and reminders, and after its cell was freed."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import random
import weakref
from collections import Counter
from collections.abc import Iterator
from typing import Any

import pytest

from ringcast import (
    ActorStopped,
    After,
    DurableActor,
    Every,
    RunHandle,
    UnknownRun,
    WrongArguments,
    handler,
    props,
    start,
    stored_list,
    tell,
    using,
)
from ringcast.runtime.durable import poll
from ringcast.runtime.durable.workflows import actor_workflows
from ringcast.testing import Cluster, cluster, run, simulated
from tests.unit.runtime.durable.retention.test_collector import run_hourly_passes

HOUR = 3600.0
DAY = 24 * HOUR

events: Counter[str] = Counter()
"""How often each run has begun, and each reminder has fired."""

kept: list[Any] = []


class Refused(Exception):
    pass


class Order(DurableActor[int], name="dropped.Order", idle_after=None):
    lines = stored_list(str)

    async def add(self) -> int:
        self.state += 1
        return self.state

    async def count(self, name: str) -> None:
        events[name] += 1

    @handler(resumable=True)
    async def place(self, name: str, seconds: float = 0.0) -> str:
        await self.context.step("count", self.count, name)
        await self.context.sleep(seconds, name="pause")
        return name

    @handler(resumable=True, keep=7 * DAY)
    async def place_and_keep(self, name: str) -> str:
        await self.context.step("count", self.count, name)
        return name

    @handler(resumable=True)
    async def fail(self) -> None:
        raise Refused

    async def send_order(self, name: str, seconds: float) -> None:
        await self.context.send(self.place, name, seconds)

    @handler(shares_commit=True)
    async def plan(self, name: str, seconds: float | None, *, fails: bool = False) -> None:
        if seconds is None:
            await self.context.forget(name)
        else:
            await self.context.remind(name, After(seconds), self.count, name)
        if fails:
            raise Refused

    async def replace_after_save(self, old: str, new: str, *, fails: bool) -> None:
        await self.context.forget(old)
        await self.context.save()
        await self.plan(new, 5, fails=fails)

    async def use_all_parts_and_be_kept(self) -> None:
        await self.add()
        await self.lines.append("tea")
        await self.context.remind("daily", Every(DAY), self.add)
        await self.send_order("sent", 0)
        kept.append(self)


class Brief(Order, name="dropped.Brief", idle_after=5):
    pass


class Expiring(Order, name="dropped.Expiring", idle_after=None, expire_after=60):
    pass


@pytest.fixture(autouse=True)
def _fresh_records(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setattr(poll, "FIRST_PRUNE", (HOUR, HOUR))
    events.clear()
    yield
    kept.clear()


def cells_of(c: Cluster, cls: type[Order]) -> list[Any]:
    return [cell for node in c.running for cell in node.node._host.cells() if cell.actor_class.actor.cls is cls]


async def wait_until_dropped(c: Cluster, cls: type[Order] = Order) -> None:
    """Wait until the only actor of a class has dropped its workflows, and check that it is still the same one."""
    [cell] = cells_of(c, cls)
    assert cell.runs is not None
    await asyncio.sleep(3 * actor_workflows.UNUSED_SECONDS)
    assert cells_of(c, cls) == [cell]
    assert cell.runs is None


async def stored_rows(c: Cluster) -> list[str]:
    """Return the names of this module's rows that exist, or still have items."""
    store: Any = c.sim.store
    with_items = [row for row in store._items if await store.items(row, None, 1)]
    return [row for row in {*store._rows, *with_items} if "dropped." in row]


# ---- workflows ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("method", ["place", "place_and_keep"])
@simulated
async def test_a_repeated_key_starts_no_second_run(method: str) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        place = getattr(using(c.ref(Order, 0), idempotency_key="order"), method)
        first = await start(place, "tea")
        await wait_until_dropped(c)
        assert (await start(place, "tea")).id == first.id
        await wait_until_dropped(c)
        assert await place("tea") == "tea"
        await wait_until_dropped(c)
        with pytest.raises(WrongArguments):
            await place("coffee")
        assert events == {"tea": 1}


@simulated
async def test_the_archive_remembers_a_key_whose_reply_has_expired() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        place = using(c.ref(Order, 0), idempotency_key="order").place_and_keep
        await place("tea")
        await wait_until_dropped(c)
        await c.skip(2 * DAY)
        assert await place("tea") == "tea"
        assert events == {"tea": 1}


@simulated
async def test_a_handle_finds_its_ended_run() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handle = await start(c.ref(Order, 0).place, "tea")
        await wait_until_dropped(c)
        assert await handle.status() == "done"
        await wait_until_dropped(c)
        assert await handle.result() == "tea"
        await wait_until_dropped(c)
        assert not await handle.cancel()


@simulated
async def test_the_workflows_stay_for_a_waiting_or_a_failed_run() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        waiting = await start(c.ref(Order, 0).place, "tea", 20)
        await tell(c.ref(Order, 1).fail)
        await asyncio.sleep(10)
        assert all(cell.runs for cell in cells_of(c, Order))
        assert await waiting.result() == "tea"
        assert len([found async for found in c.runs(Order, "failed")]) == 1


@simulated
async def test_the_workflows_stay_while_a_slow_store_saves_the_next_run() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        order = using(c.ref(Order, 0), timeout=600)
        await order.place("first")
        await c.degrade_store(delay=3 * actor_workflows.UNUSED_SECONDS)
        assert await order.place("second") == "second"
        await c.heal_store()
        await wait_until_dropped(c)
        assert events == {"first": 1, "second": 1}


@simulated
async def test_erasure_finds_the_archive_and_frees_the_key() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        order = c.ref(Order, 0)
        place = using(order, idempotency_key="order").place_and_keep
        handle = await start(place, "tea")
        await wait_until_dropped(c)
        assert await c.erase(order)
        assert await stored_rows(c) == []
        assert [found async for found in c.runs(Order, "done")] == []
        with pytest.raises(UnknownRun):
            await RunHandle(order.place_and_keep, handle.id).result()
        await place("tea")
        assert events == {"tea": 2}


@simulated
async def test_an_archived_run_keeps_its_row_until_it_expires_and_then_leaves_nothing() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        handle = await start(c.ref(Brief, 0).place_and_keep, "tea")
        await wait_until_dropped(c, Brief)
        await asyncio.sleep(20)
        assert cells_of(c, Brief) == []
        await run_hourly_passes(c)
        assert await handle.result() == "tea"

        await c.skip(8 * DAY)
        await run_hourly_passes(c)
        assert await stored_rows(c) == []


@simulated
async def test_a_state_still_expires() -> None:
    async with cluster(1, hosts=[__name__]) as c:
        order = c.ref(Expiring, 0)
        await order.add()
        await order.plan("soon", 0.1)
        await order.place("tea")
        await wait_until_dropped(c, Expiring)
        assert await order.add() == 2
        await c.skip(HOUR)
        assert await c.node(0).run(lambda node: node.read(node.ref(Expiring, 0))) is None
        assert await order.add() == 1


# ---- reminders ---------------------------------------------------------------------------------------


@pytest.mark.parametrize("fails", [False, True])
@simulated
async def test_a_turn_sets_a_reminder_after_it_has_saved_the_end_of_the_last(fails: bool) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        order = c.ref(Order, 0)
        await order.plan("old", 5)
        with contextlib.suppress(Refused):
            await order.replace_after_save("old", "new", fails=fails)
        await c.kill(0)
        await c.start(0)
        await asyncio.sleep(30)
        assert events == ({} if fails else {"new": 1})


# ---- both, at random ---------------------------------------------------------------------------------


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.slow) for seed in range(2, 30))])
def test_each_run_and_each_reminder_happens_once_whenever_the_parts_go(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = random.Random(seed)
    monkeypatch.setattr(actor_workflows, "UNUSED_SECONDS", rng.choice([0.001, 0.01, 0.1]))
    expected: Counter[str] = Counter()

    async def order_something(order: Order, name: str) -> None:
        """Each name is an idempotency key, so it runs once, however often and in whichever way it is ordered."""
        once = using(order, idempotency_key=name)
        place = once.place_and_keep if len(name) % 2 else once.place
        expected[name] = 1
        if rng.random() < 0.5:
            assert await place(name) == name
        else:
            handle = await start(place, name)
            await asyncio.sleep(rng.uniform(0, 0.2))
            assert await handle.result() == name

    async def send_order(order: Order, name: str) -> None:
        expected[name] = 1
        await order.send_order(name, rng.uniform(0, 0.1))

    async def remind(order: Order, name: str) -> None:
        fails = rng.random() < 0.3
        with contextlib.suppress(Refused):
            await order.plan(name, rng.uniform(0, 0.1), fails=fails)
            expected[name] = 1

    async def remind_and_forget(order: Order, name: str) -> None:
        fails = rng.random() < 0.3
        await order.plan(name, 20)
        try:
            await order.plan(name, None, fails=fails)
        except Refused:
            expected[name] = 1

    async def main() -> None:
        async with cluster(1, hosts=[__name__]) as c:
            await c.degrade_store(delay=rng.choice([0.0, 0.002, 0.02]))
            order = c.ref(Order, 0)
            for number in range(40):
                others = rng.choices([send_order, remind, remind_and_forget], k=rng.choice([0, 1, 3]))
                await asyncio.gather(
                    order_something(order, f"order {rng.randrange(20)}"),
                    *(work(order, f"{number} {index}") for index, work in enumerate(others)),
                )
                await asyncio.sleep(rng.choice([0, rng.uniform(0, 0.2), 21 * (number % 10 == 0)]))
            await asyncio.sleep(30)
            assert events == expected
            [cell] = cells_of(c, Order)
            assert cell.runs is None
            assert cell.reminders not in cell.participants

    run(main, seed)


# ---- a removed cell ----------------------------------------------------------------------------------


def identity_of(actor: Order) -> tuple[object, ...]:
    return actor.state, actor.context.key, actor.context.node_id, actor.context.epoch, actor.context.message_id


async def assert_is_refused_all_changes(actor: Order) -> None:
    context = actor.context
    with pytest.raises(ActorStopped, match="came too late"):
        async with context.turn():
            pass
    for change in (
        context.save,
        context.delete_state,
        lambda: context.remind("late", After(1), actor.add),
        lambda: context.forget("daily"),
        lambda: context.send(actor.add),
        lambda: actor.lines.append("late"),
    ):
        with pytest.raises(RuntimeError, match="must be called during a handler"):
            await change()


@pytest.mark.parametrize("end", ["idle", "erased", "stopped", "leaving"])
@simulated
async def test_a_kept_context_works_as_before_and_is_all_that_holds_its_cell(end: str) -> None:
    async with cluster(1, hosts=[__name__]) as c:
        node = c.node(0)
        order = await node.spawn(props(Brief), name="order") if end == "stopped" else c.ref(Brief, "order")
        await order.use_all_parts_and_be_kept()
        await asyncio.sleep(1)
        [cell] = map(weakref.ref, cells_of(c, Brief))
        identity = identity_of(kept[0])
        if end == "erased":
            await c.erase(order)
        elif end == "stopped":
            await node.stop(order)
        elif end == "leaving":
            await c.add()
            await c.leave(node)
        await asyncio.sleep(20)
        assert cells_of(c, Brief) == []
        gc.collect()

        assert identity_of(kept[0]) == identity
        await assert_is_refused_all_changes(kept[0])
        if end == "idle":
            assert await node.run(lambda _: kept[0].context.ref(Brief, "order").add()) == 2

        kept.clear()
        assert cell() is None  # A simulation runs no collection by itself.
