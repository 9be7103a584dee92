"""With the memory store, a fake's rows are exactly those of the saved turns, and misuse fails as in production."""

from __future__ import annotations

import asyncio
import contextlib
import subprocess
import sys
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from typing import Any, cast

import pytest

from ringcast import (
    MAYBE_EXECUTED,
    NOT_SENT,
    Actor,
    CallError,
    ConfigError,
    DurableActor,
    Node,
    StoreError,
    handler,
    testing,
    using,
)
from ringcast.stores import MemoryStore, Write, Written
from tests.fake_tables import FakeSession, FakeTables

tables = FakeTables[int]()
Script = Callable[["Ledger", FakeSession[int]], Awaitable[Any]]
scripts: list[Script] = []
"""What each turn does after its row."""
sources: list[Any] = []
"""What stands in for `tables`."""


@pytest.fixture(autouse=True)
def _empty() -> None:
    vars(tables).update(vars(FakeTables[int]()))
    scripts.clear()
    sources.clear()


class Ledger(DurableActor[list[int]], name="fakes.Ledger"):
    async def book(self, number: int) -> Any:
        session: FakeSession[int] = await self.context.transaction(sources[0] if sources else tables)
        session.add(number)
        self.state.append(number)
        return await scripts[0](self, session) if scripts else len(self.state)

    async def book_later(self, number: int) -> None:
        await self.context.send(self.book, number)

    async def book_after_a_save(self, number: int) -> None:
        self.state.append(-number)
        await self.context.save()
        await self.book(number)

    async def book_side_by_side(self) -> bool:
        first, second = await asyncio.gather(*(self.context.transaction(sources[0]) for _ in range(2)))
        return first is second

    async def leave_a_task_behind(self) -> None:
        async def begin() -> None:
            with pytest.raises(RuntimeError, match="let the handler wait"):
                await self.context.transaction(sources[0])

        self.context.create_task(begin())
        await asyncio.sleep(0.01)

    @handler(resumable=True)
    async def book_in_a_step(self, number: int) -> None:
        await self.context.step("book", self.book, number)

    @handler(resumable=True)
    async def book_between_steps(self) -> None:
        await self.book(0)

    @handler(background=True)
    async def book_in_the_background(self, takes_a_turn: bool) -> None:
        async with self.context.turn() if takes_a_turn else contextlib.nullcontext():
            await self.book(0)

    @handler(read_only=True)
    async def book_while_reading(self) -> None:
        await self.book(0)

    @handler(shares_commit=True)
    async def book_in_company(self) -> None:
        await self.book(0)

    @handler(read_only=True)
    async def look(self) -> tuple[list[int], int]:
        return self.state, self.context.epoch


class Stateless(Actor):
    async def book(self) -> None:
        await self.context.transaction(tables)


class SlowSession(FakeSession[int]):
    """Takes a second before its rows appear, as a real session takes a round trip."""

    async def commit(self) -> None:
        await asyncio.sleep(1)
        await super().commit()


def slow_session() -> SlowSession:
    tables.open_sessions += 1
    return SlowSession(tables)


async def slowly_opened() -> FakeSession[int]:
    await asyncio.sleep(1)
    return tables()


def failing(error: Exception, times: int) -> Callable[[list[int]], None]:
    errors = [error] * times

    def check(rows: list[int]) -> None:
        if errors:
            raise errors.pop()

    return check


async def test_a_call_a_step_and_a_block_commit_their_rows_and_a_failure_none(ringcast_node: Node) -> None:
    async def fail(ledger: Ledger, session: FakeSession[int]) -> None:
        assert await ledger.context.transaction(tables) is session
        raise LookupError

    ledger = ringcast_node.ref(Ledger, 1)
    await ledger.book(1)
    await ledger.book_in_a_step(2)
    await ledger.book_in_the_background(takes_a_turn=True)
    before = await ledger.look()
    scripts.append(fail)
    for call in (ledger.book, ledger.book_in_a_step):
        with pytest.raises(LookupError):
            await call(3)
    scripts.clear()
    tables.check = failing(KeyError("a deferred constraint"), 1)
    with pytest.raises(KeyError):
        await ledger.book(4)
    assert await ledger.look() == before
    assert tables.rows == before[0] == [1, 2, 0]
    assert tables.open_sessions == 0


SPLITS: list[tuple[Script, str]] = [
    (lambda ledger, session: session.commit(), "Leave the call out"),
    (lambda ledger, session: ledger.context.save(), r"save\(\) after context.transaction"),
    (lambda ledger, session: ledger.context.transaction(FakeTables[int]()), "second source"),
]


@pytest.mark.parametrize(("script", "words"), SPLITS)
async def test_what_would_split_the_commit_is_refused(ringcast_node: Node, script: Script, words: str) -> None:
    scripts.append(script)
    with pytest.raises(RuntimeError, match=words):
        await ringcast_node.ref(Ledger, 1).book(1)
    assert (tables.rows, tables.open_sessions) == ([], 0)
    assert not await ringcast_node.read(ringcast_node.ref(Ledger, 1))


async def test_it_is_refused_where_no_turn_has_a_commit_of_its_own(ringcast_node: Node) -> None:
    ledger = ringcast_node.ref(Ledger, 1)
    with pytest.raises(RuntimeError, match="not read_only"):
        await ledger.book_while_reading()
    with pytest.raises(RuntimeError, match="shares_commit=False"):
        await ledger.book_in_company()
    with pytest.raises(RuntimeError, match=r"context.turn\(\)"):
        await ledger.book_in_the_background(takes_a_turn=False)
    with pytest.raises(RuntimeError, match=r"context.transaction\(\)"):
        await ledger.book_between_steps()
    with pytest.raises(TypeError, match="DurableActor"):
        await ringcast_node.ref(Stateless, 1).book()
    assert tables.open_sessions == 0


@pytest.mark.parametrize("source", ["postgresql://shop", object])
async def test_a_source_without_sessions_is_refused(ringcast_node: Node, source: object) -> None:
    sources.append(source)
    with pytest.raises(ConfigError, match="commit and close"):
        await ringcast_node.ref(Ledger, 1).book(1)


async def test_a_fake_may_be_a_frozen_dataclass(ringcast_node: Node) -> None:
    committed: list[int] = []

    @dataclass(frozen=True)
    class Frozen:
        rows: list[int] = field(default_factory=list[int])

        def add(self, row: int) -> None:
            self.rows.append(row)

        async def commit(self) -> None:
            committed.extend(self.rows)

        async def close(self) -> None: ...

    sources.append(Frozen)
    await ringcast_node.ref(Ledger, "ann").book(1)
    assert committed == [1]


async def test_a_store_whose_write_would_be_bypassed_is_refused() -> None:
    class Compressing(MemoryStore):
        async def write(self, write: Write) -> Written:
            return await super().write(write)

    class Forwarding:
        def __init__(self) -> None:
            self._store = MemoryStore()

        def __getattr__(self, name: str) -> Any:
            return getattr(self._store, name)

    for store in (Compressing(), cast("MemoryStore", Forwarding())):
        async with Node(discovery=[], store=store) as node:
            with pytest.raises(ConfigError, match="wrapper"):
                await node.ref(Ledger, 1).book(1)


@testing.simulated
async def test_tasks_of_a_turn_share_one_session_and_none_outlasts_the_turn() -> None:
    sources.append(slowly_opened)
    async with testing.cluster(1) as cluster:
        assert await cluster.ref(Ledger, 1).book_side_by_side()
        with pytest.raises(RuntimeError, match="let the handler wait"):
            await cluster.ref(Ledger, 1).leave_a_task_behind()
        await cluster.ref(Ledger, 1).book(1)
        assert (tables.rows, tables.open_sessions) == ([1], 0)


@testing.simulated
async def test_a_lost_connection_costs_a_step_and_a_message_no_try_and_leaves_the_node_ready() -> None:
    async with testing.cluster(1) as cluster:
        ledger = cluster.ref(Ledger, 1)
        tables.check = failing(ConnectionResetError(), 2)
        with pytest.raises(StoreError) as raised:
            await ledger.book(1)
        assert (raised.value.certainty, raised.value.is_transient) == (NOT_SENT, True)
        with pytest.raises(StoreError) as raised:
            await ledger.book_after_a_save(1)
        assert raised.value.certainty is MAYBE_EXECUTED
        tables.check = failing(ConnectionResetError(), 30)
        await using(ledger, timeout=300).book_in_a_step(2)
        tables.check = failing(ConnectionResetError(), 30)
        await ledger.book_later(3)
        await cluster.until(lambda: 3 in tables.rows, 500, "the message")
        assert (await ledger.look())[0] == [-1, 2, 3]
        assert tables.rows == [2, 3]
        assert cast("Any", cluster.node(0).node)._parts.store.failures.count == 0


@testing.simulated
async def test_a_commit_without_an_answer_gives_the_reply_or_not_sent() -> None:
    async with testing.cluster(1) as cluster:
        ledger = cluster.ref(Ledger, 1)
        await ledger.look()
        await cluster.degrade_store(unanswered=1)
        answered: list[int] = []
        refusals: set[object] = set()
        for number in range(30):
            try:
                await ledger.book(number)
                answered.append(number)
            except StoreError as error:
                refusals.add(error.certainty)
        assert refusals == {NOT_SENT}
        assert tables.rows == (await ledger.look())[0] == answered != []


@testing.simulated
async def test_only_a_store_that_stays_away_leaves_a_commit_unknown() -> None:
    sources.append(slow_session)
    tables.check = failing(ConnectionResetError(), 1)
    async with testing.cluster(1) as cluster:
        call = asyncio.ensure_future(cluster.ref(Ledger, 1).book(1))
        await asyncio.sleep(0.5)
        await cluster.cut_store(0)
        with pytest.raises(StoreError, match="has not said") as raised:
            await call
        assert raised.value.certainty is MAYBE_EXECUTED
        await cluster.heal_store()
        assert await cluster.ref(Ledger, 1).book(2) == 1


@pytest.mark.parametrize("fault", ["kill", "pause"])
@testing.simulated
async def test_a_new_owner_sees_all_of_a_commit_that_was_under_way_or_nothing(fault: str) -> None:
    sources.append(slow_session)
    async with testing.cluster(3) as cluster:
        owner = cluster.owner(cluster.ref(Ledger, 1))
        ledger = using(next(node for node in cluster.running if node is not owner).ref(Ledger, 1), timeout=200)
        first = asyncio.ensure_future(ledger.book(1))
        await asyncio.sleep(0.5)
        await getattr(cluster, fault)(owner)
        await asyncio.sleep(40)
        second = asyncio.ensure_future(ledger.book(2))
        await asyncio.sleep(5)
        if fault == "pause":
            await cluster.resume(owner)
        with contextlib.suppress(CallError):
            await first
        await second
        assert tables.rows == (await ledger.look())[0]
        assert 2 in tables.rows


@pytest.mark.slow
def test_no_library_is_imported_unless_the_application_brings_it() -> None:
    program = """
import sys, ringcast.types, ringcast.runtime.durable.transactions.application_transaction
assert not {"asyncpg", "psycopg", "psycopg_pool", "sqlalchemy"} & sys.modules.keys()
"""
    subprocess.run([sys.executable, "-c", program], check=True)
