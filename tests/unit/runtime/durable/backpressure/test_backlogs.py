"""A backlog from any source finishes once, at the pool's pace and in bounded memory, and delays no other work.

The limits are scaled down, so that a hundred or two pieces of work are a large backlog.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import random
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from typing import Any

import pytest

from ringcast import At, CallTimeout, DurableActor, Every, NodeConfig, handler, provided, using
from ringcast._timing.clock import monotonic
from ringcast.actors.turn import current_turn
from ringcast.runtime.reports.attention import of_node
from ringcast.testing import Cluster, cluster, simulated, wait_for_sent_work
from tests.fake_tables import FakeSession, FakeTables

CONNECTIONS = 2
SECONDS_PER_ROW = 0.2
SOURCES = ("send", "context.send", "reminders", "resume")
SHAPES = ("book", "place", "place_twice", "ask", "ask_in_step", "ask_in_method", "ask_child")
"""The handlers by which a piece of work can write its row."""
WORKFLOWS = tuple(shape for shape in SHAPES if shape not in ("book", "ask"))
SEEDS = int(os.environ.get("BACKLOG_SEEDS", "10"))

SMALL_LIMITS = {
    "backpressure.rules.LOAD_MAX": 8,
    "backpressure.intake.BURST": 1,
    "outbox.receiver.HELD_MAX": 6,
    "outbox.dispatcher._STARTED_AT_ONCE": 6,
    "enqueue.outbox.CHANNELS_MAX": 40,
    "enqueue.poller.PAGE": 20,
    "enqueue.handler_search.PAGE": 30,
    "poll.LARGE_BACKLOG": 20,
    "poll.PAGE": 10,
}


@dataclass
class Shop:
    """The database, and what the test has seen."""

    tables: FakeTables[int] = field(default_factory=FakeTables[int])
    is_stalled: bool = False
    activated: set[Any] = field(default_factory=set[Any])
    paid: dict[Any, bool] = field(default_factory=dict[Any, bool])
    """The orders that are paid, and whether each had written its row by then."""
    timeouts: int = 0
    """The waits for a connection that were cancelled, other than by their actor's move."""
    asks: int = 0
    connections: int = CONNECTIONS
    seconds_to_connect: float = 0


shop = Shop()


@pytest.fixture(autouse=True)
def _small_shop(monkeypatch: pytest.MonkeyPatch) -> None:  # pyright: ignore[reportUnusedFunction]
    vars(shop).update(vars(Shop()))
    for name, value in SMALL_LIMITS.items():
        monkeypatch.setattr(f"ringcast.runtime.durable.{name}", value)


class PooledSession(FakeSession[int]):
    def __init__(self, free: asyncio.Semaphore) -> None:
        super().__init__(shop.tables)
        self._free = free

    async def close(self) -> None:
        self._free.release()
        await super().close()


class ConnectionPool:
    """One node's connections, which are given out in order."""

    def __init__(self) -> None:
        self._free = asyncio.Semaphore(shop.connections)

    async def session(self) -> PooledSession:
        try:
            await self._free.acquire()
        except asyncio.CancelledError:
            # A join cancels a plain ask's turn after 2 s, whatever it waits for, and the ask is then repeated.
            turn: Any = current_turn.get()
            shop.timeouts += turn.cell.life.reason != "moved"
            raise
        if shop.seconds_to_connect:
            await asyncio.sleep(shop.seconds_to_connect)
        return PooledSession(self._free)


class Ledger(DurableActor[int], name="backlogs.Ledger", idle_after=1):
    pool: Any = provided(ConnectionPool)

    async def query(self, seconds: float = SECONDS_PER_ROW) -> None:
        await self.context.transaction(self.pool.session)
        await asyncio.sleep(seconds)

    async def book(self) -> None:
        session: Any = await self.context.transaction(self.pool.session)
        await asyncio.sleep(SECONDS_PER_ROW)
        session.add(self.context.key)

    async def ping(self) -> None:
        pass

    async def remind(self, when: float, shape: str) -> None:
        await self.context.remind("due", At(when), getattr(self, shape))

    async def send_all(self, keys: list[int], shape: str) -> None:
        for key in keys:
            await self.context.send(getattr(self.context.ref(Order, key), shape))

    async def hold_and_ask(self, key: int) -> None:
        await self.query(1)
        await using(self.context.ref(Order, key), timeout=1000).ping()

    @handler(resumable=True)
    async def place(self) -> None:
        await self._step(self.book)

    async def _step(self, call: Any) -> None:
        await self.context.step("write", asyncio.Event().wait if shop.is_stalled else call)


class Order(Ledger, name="backlogs.Order", idle_after=1):
    async def on_start(self) -> None:
        shop.activated.add(self.context.key)

    async def ask(self) -> None:
        await using(self.context.ref(Ledger, self.context.key), idempotency_key="ask").book()

    async def ask_without_key(self) -> None:
        await self.context.ref(Ledger, self.context.key).book()

    async def ask_patiently(self) -> None:
        shop.asks += 1
        await using(self.context.ref(Ledger, self.context.key), timeout=100).book()

    @handler(resumable=True)
    async def ask_with_one_try(self) -> None:
        await self.context.step("write", self.ask_without_key)

    @handler(resumable=True, concurrency=20)
    async def place_as_job(self) -> None:
        await self._step(self.book)

    @handler(resumable=True)
    async def place_twice(self) -> None:
        await self._step(self.query)
        await self.context.step("book", self.book)

    @handler(resumable=True)
    async def ask_in_step(self) -> None:
        await self._step(self.context.ref(Ledger, self.context.key).book)

    @handler(resumable=True)
    async def ask_in_method(self) -> None:
        await self.context.step("write", asyncio.Event().wait if shop.is_stalled else self.ask, tries=8)

    @handler(resumable=True)
    async def ask_child(self) -> None:
        await self._step(self.context.ref(Ledger, self.context.key).place)

    async def have_all_booked(self, count: int) -> bool:
        await self.query()
        return len(shop.tables.rows) >= count

    @handler(resumable=True)
    async def meet(self, count: int) -> None:
        await self._step(self.book)
        for number in itertools.count():
            if await self.context.step(f"poll {number}", self.have_all_booked, count):
                return

    @handler(resumable=True)
    async def place_in_time(self) -> None:
        try:
            await self.context.step("book", self.book, timeout=1)
        except CallTimeout:
            shop.activated.remove(self.context.key)

    async def book_regularly(self) -> None:
        await self.context.remind("regular", Every(20, misfire="skip"), self.book)

    async def meet_by_reminder(self) -> None:
        await self.book()
        await self.context.remind("poll", Every(0.5), self.query)

    async def meet_by_message(self) -> None:
        await self.book()
        await self.context.send(self.context.ref(Order, self.context.key).poll)

    async def poll(self) -> None:
        await self.query()
        await self.context.send(self.context.ref(Order, self.context.key).poll)

    async def pay(self) -> None:
        shop.paid[self.context.key] = self.context.key in shop.tables.rows
        self.state += 1

    async def pay_with_query(self) -> None:
        await self.query()
        await self.pay()

    @handler(resumable=True)
    async def pay_later(self, seconds: float) -> None:
        await self.context.sleep(seconds, name="wait")
        await self.context.step("pay", self.pay)

    @handler(resumable=True)
    async def place_later(self, seconds: float) -> None:
        await self.context.sleep(seconds, name="wait")
        await self._step(self.book)

    @handler(resumable=True)
    async def place_when_paid(self) -> None:
        await self.context.until(lambda: self.state, 1000, name="payment")
        await self._step(self.book)

    async def hang(self) -> None:
        await asyncio.sleep(20)


@contextlib.asynccontextmanager
async def open_shop(nodes: int = 1, ask_timeout: float = 10) -> AsyncIterator[Cluster]:
    config = NodeConfig(ask_timeout=ask_timeout)
    async with cluster(nodes, hosts=[__name__], provide={ConnectionPool: ConnectionPool}, config=config) as c:
        yield c


async def send(c: Cluster, methods: list[Any], *args: Any) -> None:
    session = FakeTables[int]()()
    for method in methods:
        await c.send(session, method, *args)
    await session.commit()


async def create_backlog(c: Cluster, source: str, shape: str, size: int, senders: int = 1) -> None:
    keys = list(range(size))
    if source == "context.send":
        await asyncio.gather(*(c.ref(Ledger, f"s{n}").send_all(keys[n::senders], shape) for n in range(senders)))
    elif source == "reminders":
        midnight = time.time() + 5
        await asyncio.gather(*(c.ref(Order, key).remind(midnight, shape) for key in keys))
        shop.activated.clear()
    else:
        shop.is_stalled = source == "resume"
        await send(c, [getattr(c.ref(Order, key), shape) for key in keys])
    if source == "resume":
        await c.until(lambda: len(shop.activated) == size, 30, "the start of all runs")
        await asyncio.sleep(1)
        for node in c.nodes:
            await c.kill(node)
        shop.is_stalled = False
        shop.activated.clear()
        await asyncio.gather(*map(c.start, c.nodes))
    await c.until(lambda: bool(shop.tables.rows), 60, "the first row")


def booked() -> list[int]:
    """Return the rows of the backlog. Other work has negative keys."""
    return sorted(row for row in shop.tables.rows if row >= 0)


async def check_promise(source: str, shape: str, *, nodes: int, size: int, senders: int = 1) -> None:
    async with open_shop(nodes) as c:
        await create_backlog(c, source, shape, size, senders)
        began = monotonic()
        await send(c, [c.ref(Ledger, -1).book])
        await c.ref(Ledger, -2).remind(time.time() + 3, "book")
        transactions = 2 + size * (2 if shape == "place_twice" else 1)
        while len(booked()) < size:
            elapsed = monotonic() - began
            assert elapsed < 3 + transactions * SECONDS_PER_ROW / (CONNECTIONS * nodes) / 0.7, "the pace"
            assert len(shop.activated.difference(booked())) <= 40 * nodes, "the work in memory"
            assert elapsed < 9 or {-1, -2} <= set(shop.tables.rows), "the work of another class"
            # A node cannot tell that a handler's ask from another node is stored work, so callers queue behind those.
            limit = 4 if nodes > 1 and shape in ("ask", "ask_in_method") else 1
            await using(c.ref(Order, -3), timeout=limit).query()
            transactions += 1
            await asyncio.sleep(1)
        assert booked() == list(range(size))
        assert shop.timeouts == 0


@pytest.mark.parametrize(
    ("source", "shape"),
    [("send", "ask"), ("context.send", "ask_child"), ("reminders", "ask_in_step"), ("resume", "place")],
)
@simulated
async def test_a_backlog_keeps_the_promise(source: str, shape: str) -> None:
    await check_promise(source, shape, nodes=1, size=100)


async def check_going_ahead(source: str, shape: str, payment: str, *, nodes: int = 1) -> None:
    async with open_shop(nodes) as c:
        await create_backlog(c, source, shape, 100 * nodes)
        await send(c, [getattr(c.ref(Order, -1), payment)])
        await c.ref(Ledger, "s0").send_all([-2], payment)
        await c.ref(Order, -3).remind(time.time() + 3, payment)
        await c.until(lambda: {-1, -2} <= set(shop.paid), 2, "the sent payments")
        await c.until(lambda: -3 in shop.paid, 4.5, "the reminder")
        assert len(booked()) < 70 * nodes


@pytest.mark.parametrize(
    ("source", "shape", "payment"),
    [("send", "book", "pay"), ("context.send", "ask_in_step", "pay_with_query"), ("reminders", "book", "pay")],
)
@simulated
async def test_another_handler_goes_ahead_of_a_backlog(source: str, shape: str, payment: str) -> None:
    await check_going_ahead(source, shape, payment)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
@simulated
async def test_another_handler_goes_ahead_of_a_generated_backlog(seed: int) -> None:
    source, shape = draw_work(random.Random(seed))
    await check_going_ahead(source, shape, "pay", nodes=1 + seed % 2)


@pytest.mark.parametrize("source", ["send", "context.send"])
@simulated
async def test_a_message_that_goes_ahead_takes_those_before_it_along(source: str) -> None:
    async with open_shop() as c:
        await create_backlog(c, source, "book", 100)
        keys = list(range(90, 100))
        if source == "send":
            await send(c, [c.ref(Order, key).pay for key in keys])
        else:
            await c.ref(Ledger, "s0").send_all(keys, "pay")
        await c.until(lambda: len(shop.paid) == len(keys), 5, "the payments")
        assert all(shop.paid.values())


@simulated
async def test_a_sleep_ends_ahead_of_another_workflow_after_a_deployment() -> None:
    async with open_shop() as c:
        await send(c, [c.ref(Order, key).place_later for key in range(80)], 20)
        await send(c, [c.ref(Order, -1).pay_later], 21)
        await asyncio.sleep(3)
        await c.leave(c.node(0))
        await asyncio.sleep(20)
        await c.start(c.node(0))
        await c.until(lambda: -1 in shop.paid, 30, "the end of the sleep")
        assert len(booked()) < 30


@simulated
async def test_messages_are_held_for_the_load_of_the_workflows_that_they_wake() -> None:
    async with open_shop() as c:
        await send(c, [c.ref(Order, key).place_when_paid for key in range(80)])
        await asyncio.sleep(5)
        await send(c, [c.ref(Order, key).pay for key in range(80)])
        while len(booked()) < 80:
            assert len(shop.paid) - len(booked()) <= 40
            await asyncio.sleep(0.5)


def draw_work(rng: random.Random) -> tuple[str, str]:
    source = rng.choice(SOURCES)
    return source, rng.choice(WORKFLOWS if source == "resume" else SHAPES)


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(SEEDS), 317091476])
@simulated
async def test_a_generated_backlog_keeps_the_promise(seed: int) -> None:
    rng = random.Random(seed)
    source, shape = draw_work(rng)
    nodes = rng.choice([1, 1, 2])
    await check_promise(source, shape, nodes=nodes, size=nodes * rng.randint(100, 200), senders=rng.choice([1, 5, 100]))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(SEEDS))
@simulated
async def test_a_generated_backlog_finishes_once_through_faults(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    rng = random.Random(seed)
    source, shape = draw_work(rng)
    if rng.random() < 0.25:  # The senders cannot pause, like those of release 0.5.
        monkeypatch.setattr("ringcast.runtime.node.features.HOLDS", "unknown")
    async with open_shop(3) as c:
        await create_backlog(c, source, shape, 250, senders=rng.choice([1, 50]))
        for fault in rng.choices(["kill", "deployment", "outage"], k=3):
            await asyncio.sleep(rng.uniform(0, 2))
            if fault == "outage":
                await c.degrade_store(delay=0.05, refuses=0.5)
                await asyncio.sleep(3)
                await c.heal_store()
            else:
                node = rng.choice(c.nodes)
                await (c.kill(node) if fault == "kill" else c.leave(node))
                await c.start(node)
        await c.until(lambda: len(booked()) >= 250, 90, "the end of the backlog")
        await asyncio.sleep(20)
        assert booked() == list(range(250))
        for node in c.running:
            assert node.stats()["messages_unsent"] == node.stats()["messages_put_aside"] == 0
            assert not any(intake.load for intake in node.node._parts.durable.relay.intakes.by_name.values())


@simulated
async def test_runs_that_poll_for_each_other_all_start() -> None:
    async with open_shop() as c:
        await send(c, [c.ref(Order, key).meet for key in range(40)], 40)
        await c.until(lambda: len(booked()) == 40, 40, "the start of every run")


@pytest.mark.parametrize(("shape", "arguments"), [("meet", [120]), ("meet_by_reminder", []), ("meet_by_message", [])])
@simulated
async def test_polls_do_not_crowd_out_the_work_for_which_they_wait(shape: str, arguments: list[int]) -> None:
    async with open_shop() as c:
        await send(c, [getattr(c.ref(Order, key), shape) for key in range(120)], *arguments)
        without_polls = 120 * SECONDS_PER_ROW / CONNECTIONS
        await c.until(lambda: len(booked()) == 120, 3 * without_polls, "the start of all work")


@simulated
async def test_a_large_pool_is_used_although_connecting_is_slow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.durable.backpressure.rules.LOAD_MAX", 128)
    shop.connections = 100
    shop.seconds_to_connect = 0.2
    async with open_shop() as c:
        await c.ref(Ledger, -1).send_all(list(range(100)), "book")
        await c.until(lambda: len(booked()) == 100, 2, "the end of the backlog")


@simulated
async def test_a_held_tick_is_not_skipped_as_missed() -> None:
    async with open_shop() as c:
        await asyncio.gather(*(c.ref(Order, key).book_regularly() for key in range(90)))
        await asyncio.sleep(32)
        assert booked() == list(range(90))


@simulated
async def test_slow_handlers_are_not_limited() -> None:
    async with open_shop() as c:
        await c.ref(Ledger, -1).send_all(list(range(50)), "hang")
        await c.until(lambda: len(shop.activated) == 50, 2, "the start of every handler")


@pytest.mark.parametrize(("holders", "seconds"), [(1, 2.5), (CONNECTIONS, 12)])
@simulated
async def test_a_turn_with_a_connection_may_ask_an_actor_that_waits_for_one(
    holders: int, seconds: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a connection to spare, the stored turn goes first. With none, it gives way after `ask_timeout`."""
    monkeypatch.setattr("ringcast.runtime.durable.backpressure.rules.LOAD_MAX", 100)
    async with open_shop() as c:
        asks = asyncio.gather(*(using(c.ref(Ledger, n), timeout=1000).hold_and_ask(39 - n) for n in range(holders)))
        await asyncio.sleep(0.2)
        await c.ref(Ledger, -1).send_all(list(range(40)), "book")
        await asyncio.wait_for(asks, seconds)
        await c.until(lambda: booked() == list(range(40)), 30, "the end of the backlog")


@simulated
async def test_the_timeout_of_a_step_holds_while_it_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringcast.runtime.durable.backpressure.rules.LOAD_MAX", 100)
    async with open_shop() as c:
        queries = asyncio.gather(*(c.ref(Ledger, n).query(5) for n in range(CONNECTIONS)))
        await asyncio.sleep(0.2)
        await c.ref(Ledger, -1).send_all(list(range(7)), "place_in_time")
        await c.until(lambda: len(shop.activated) == 7, 1, "the start of the runs")
        await c.until(lambda: not shop.activated, 2, "their timeouts")
        await queries


@pytest.mark.parametrize("shape", ["ask_without_key", "ask_with_one_try", "ask_patiently"])
@simulated
async def test_a_plain_ask_does_not_outwait_its_asker(shape: str) -> None:
    """The pool is busy for longer than `ask_timeout`, but no row is written twice and no run fails."""
    async with open_shop() as c:
        queries = asyncio.gather(*(using(c.ref(Ledger, -n - 2), timeout=60).query(15) for n in range(CONNECTIONS)))
        await asyncio.sleep(0.2)
        await c.ref(Ledger, -1).send_all(list(range(7)), shape)
        await queries
        await wait_for_sent_work(c)
        assert booked() == list(range(7))
        if shape == "ask_patiently":  # Only those in the pool's own queue have timed out.
            assert shop.asks == 7 + shop.timeouts


@pytest.mark.parametrize(("source", "shape"), [("send", "place_as_job"), ("reminders", "place")])
@simulated
async def test_waiting_for_sent_work_covers_held_and_queued_work(source: str, shape: str) -> None:
    async with open_shop() as c:
        await create_backlog(c, source, shape, 40)
        await wait_for_sent_work(c)
        assert booked() == list(range(40))


@simulated
async def test_stored_work_keeps_a_share_among_many_callers() -> None:
    async with open_shop() as c:

        async def keep_calling(key: int) -> None:
            while len(booked()) < 20:
                await c.ref(Order, key).place()

        await create_backlog(c, "context.send", "book", 20)
        await asyncio.wait_for(asyncio.gather(*map(keep_calling, range(-30, 0))), 20)


@pytest.mark.parametrize("source", SOURCES[:3])
@simulated
async def test_the_status_and_the_log_name_the_backlog_and_its_cause(source: str) -> None:
    async with open_shop() as c:
        node = c.node(0)
        await create_backlog(c, source, "book", 140)
        await asyncio.sleep(7)
        report = await node.run(lambda it: it._instance.reports.report())
        [backlog] = report.get("backlogs", [])
        assert backlog["size"] == pytest.approx(140 - len(booked()), abs=20)
        assert backlog["seconds"] == pytest.approx(7, abs=1.5)
        [finding] = of_node(node.id, "", report, is_leaving=False)
        assert finding["what"].startswith("backlogs.Order has a backlog of")
        assert "connection pool" in finding["detail"]
        await asyncio.sleep(15)
        [warning] = [entry.values for entry in c.sim.log if entry.level == "warning"]
        assert "connection pool" in warning["waits_for"]
        assert not (await node.run(lambda it: it._instance.reports.report())).get("backlogs")
