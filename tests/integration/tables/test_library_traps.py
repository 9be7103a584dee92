"""Hooks, cancellations and silent networks neither split a turn's commit, nor keep its connection or its actor."""

from __future__ import annotations

import asyncio
import contextlib
from typing import Any

import psycopg
import pytest
from sqlalchemy import event, text
from sqlalchemy.ext.asyncio import AsyncSession, async_sessionmaker

from ringcast import NOT_SENT, CallTimeout, DurableActor, StoreError, handler, provided, using
from ringcast.stores import MemoryStore
from tests.integration.tables.libraries import (
    LIBRARIES,
    Database,
    Source,
    add_entry,
    borrow,
    open_source,
    run_sql,
)
from tests.integration.tables.packet_proxy import Fault, packet_proxy
from tests.integration.tables.test_turns import Ledger, doing, node_with, scripts, shop, state_of

pytestmark = pytest.mark.slow

each_library = pytest.mark.parametrize("library", LIBRARIES)
each_engine = pytest.mark.parametrize("library", LIBRARIES[:2])


class Clerk(DurableActor[list[int]], name="tables.Clerk"):
    source: Any = provided(Source)

    async def book(self, number: int) -> None:
        await add_entry(await self.context.transaction(self.source), self.context.key, number)
        self.state.append(number)

    async def read_isolation_level(self) -> str:
        session = await self.context.transaction(self.source)
        await run_sql(session, "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE")
        return str(await run_sql(session, "SHOW transaction_isolation"))

    @handler(resumable=True)
    async def book_within(self, number: int, seconds: float) -> None:
        await self.context.step("book", self.book, number, timeout=seconds, tries=2)


@pytest.fixture(autouse=True)
def _no_scripts() -> None:
    scripts.clear()


@pytest.mark.thorough
@each_engine
async def test_a_hook_that_runs_sql_on_each_checkout_does_not_keep_the_turn_from_committing(
    library: str, database: Database
) -> None:
    def choose_tenant(connection: Any) -> None:
        connection.execute(text("SELECT set_config('shop.tenant', 'ann', true)"))

    async with open_source(library, database.address) as sessions, node_with(sessions, database.address) as node:
        event.listen(sessions.kw["bind"].sync_engine, "engine_connect", choose_tenant)
        ledger = node.ref(Ledger, "ann")
        scripts[:] = [doing("SHOW shop.tenant")]
        assert await ledger.book(1) == "ann"
        assert await node.read(ledger) == await database.numbers("ann") == [1]


async def test_a_session_whose_commit_does_not_commit_fails_the_turn(database: Database) -> None:
    class OnlyFlushing(AsyncSession):
        async def commit(self) -> None:
            await self.flush()

    async with open_source("sqlalchemy+asyncpg", database.address) as sessions:
        source = async_sessionmaker(sessions.kw["bind"], class_=OnlyFlushing)
        async with node_with(source, database.address) as node:
            ledger = node.ref(Ledger, "ann")
            with pytest.raises(RuntimeError, match="still open"):
                await ledger.book(1)
            assert await state_of(ledger) == await database.numbers("ann") == []


async def test_a_commit_inside_a_savepoint_is_refused_before_it_releases_that(database: Database) -> None:
    async def commit_inside(ledger: Ledger, session: Any) -> None:
        savepoint = await session.begin_nested()
        await add_entry(session, "ann", 2)
        with pytest.raises(RuntimeError, match="commit"):
            await session.commit()
        await savepoint.rollback()

    async with shop("sqlalchemy+asyncpg", database) as node:
        scripts[:] = [commit_inside]
        await node.ref(Ledger, "ann").book(1)
        assert await database.numbers("ann") == [1]


@each_library
async def test_a_kept_session_cannot_write_in_a_later_turn(library: str, database: Database) -> None:
    kept: list[Any] = []

    async def keep(ledger: Ledger, session: Any) -> None:
        kept.append(session)
        if isinstance(session, psycopg.AsyncConnection):
            kept.append(session.cursor())

    async def use_the_kept(ledger: Ledger, session: Any) -> None:
        for old in kept:
            statement = "INSERT INTO entries (actor, number) VALUES ('ann', 0)"
            with pytest.raises(Exception, match=r"closed|released"):
                await old.execute(text(statement) if isinstance(old, AsyncSession) else statement)
        if library == "psycopg":
            await kept[0].close()  # must not reach the connection of this turn

    async with shop(library, database) as node:
        scripts[:] = [keep, use_the_kept]
        await node.ref(Ledger, "ann").book(1)
        await node.ref(Ledger, "ann").book(2)
        assert await database.numbers("ann") == [1, 2]


@each_library
async def test_a_swallowed_error_fails_the_turn_with_the_memory_store_too(library: str, database: Database) -> None:
    """The server answers the COMMIT of an aborted transaction with a rollback, and with no error."""

    async def swallow_an_error(ledger: Ledger, session: Any) -> None:
        with contextlib.suppress(Exception):
            await run_sql(session, "SELECT 1 / 0")

    async with open_source(library, database.address) as source, node_with(source, MemoryStore()) as node:
        ledger = node.ref(Ledger, "ann")
        scripts[:] = [swallow_an_error]
        with pytest.raises(Exception, match="transaction is aborted"):
            await ledger.book(1)
        assert await state_of(ledger) == await database.numbers("ann") == []


@each_library
async def test_silence_during_the_handlers_statements_is_a_lost_connection(library: str, database: Database) -> None:
    async with (
        packet_proxy(database.address) as proxy,
        open_source(library, proxy.address, size=1) as source,
        node_with(source, database.address, ask_timeout=2, store_timeout=2) as node,
    ):
        ledger = using(node.ref(Ledger, "ann"), timeout=40)
        scripts[:] = [doing("SELECT 'in the handler'")]
        proxy.arm(Fault(0, True, counts_from=b"in the handler", goes_silent=True))
        with pytest.raises(StoreError, match="cut short") as raised:
            await ledger.book(1)
        assert (raised.value.certainty, raised.value.is_transient) == (NOT_SENT, True)
        proxy.arm(Fault(0, False, counts_from=b"in the handler", goes_silent=True))
        await ledger.book_in_a_step(2)  # it has one try
        assert proxy.struck.is_set()
        assert await state_of(ledger) == await database.numbers("ann") == [2]


@each_library
async def test_slow_statements_are_no_silence(library: str, database: Database) -> None:
    """With SQLAlchemy, the slow statement is one of the last flush."""
    await database.connection.execute("""
        CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN PERFORM pg_sleep(4); RETURN NEW; END $$;
        CREATE TRIGGER slow BEFORE INSERT ON entries FOR EACH ROW EXECUTE FUNCTION slow()""")

    async def start_again(ledger: Ledger, session: Any) -> None:
        await run_sql(session, "SELECT 1")
        await session.rollback()
        await add_entry(session, "ann", 1)

    async with shop(library, database, ask_timeout=2, store_timeout=1) as node:
        scripts[:] = [] if library == "asyncpg" else [start_again]
        await using(node.ref(Ledger, "ann"), timeout=40).book(1)
        assert await database.numbers("ann") == [1]


@each_library
async def test_a_turn_may_choose_its_isolation_level(library: str, database: Database) -> None:
    async with shop(library, database) as node:
        assert await node.ref(Clerk, "ann").read_isolation_level() == "serializable"


@each_engine
async def test_silence_during_the_pools_ping_is_a_lost_connection(library: str, database: Database) -> None:
    async with (
        packet_proxy(database.address) as proxy,
        open_source(library, proxy.address, size=1, pool_pre_ping=True) as source,
        node_with(source, database.address, ask_timeout=2, store_timeout=2) as node,
    ):
        ledger = using(node.ref(Ledger, "ann"), timeout=40)
        await ledger.book(1)
        proxy.arm(Fault(0, False, goes_silent=True))
        await ledger.book_in_a_step(2)
        assert await state_of(ledger) == await database.numbers("ann") == [1, 2]


@each_library
async def test_a_timeout_at_any_moment_of_a_step_leaves_rows_and_state_equal_and_the_pool_whole(
    library: str, database: Database
) -> None:
    async with (
        open_source(library, database.address, size=1) as source,
        node_with(source, database.address) as node,
    ):
        clerk = node.ref(Clerk, "ann")
        answered: list[int] = []
        for number in range(30):
            with contextlib.suppress(CallTimeout):
                await clerk.book_within(number, 0.0002 * 1.28**number)
                answered.append(number)
        await clerk.book(30)
        booked = await database.numbers("ann")
        assert booked == await node.read(clerk) == sorted(set(booked))
        assert set(answered) <= set(booked)
        async with asyncio.timeout(30), borrow(source) as session:
            assert await run_sql(session, "SELECT 1") == 1
        assert await database.open_transactions() == 0
