"""A turn's rows and its actor's state commit together or not at all: on real PostgreSQL, with each library."""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import psycopg_pool
import pytest
from psycopg.rows import dict_row
from sqlalchemy import event
from sqlalchemy.exc import IntegrityError, InvalidRequestError
from sqlalchemy.ext.asyncio import async_sessionmaker

from ringcast import (
    NOT_SENT,
    CallError,
    ConfigError,
    DurableActor,
    Node,
    NodeConfig,
    StaleActivation,
    StoreError,
    handler,
    index,
    provided,
    stored_list,
    using,
)
from ringcast.stores import MemoryStore
from tests.integration.tables.libraries import (
    LIBRARIES,
    Database,
    Entry,
    Name,
    Source,
    add_entry,
    borrow,
    open_source,
    providing,
    run_sql,
    savepoint,
)

pytestmark = pytest.mark.slow

each_library = pytest.mark.parametrize("library", LIBRARIES)

Script = Callable[["Ledger", Any], Awaitable[Any]]
scripts: list[Script] = []
"""What the next turns do with their session. The last one stays."""


class Ledger(DurableActor[list[int]], name="tables.Ledger"):
    source: Any = provided(Source)
    lines = stored_list(int)
    by_length = index(len)

    async def book(self, number: int) -> Any:
        session = await self.context.transaction(self.source)
        await add_entry(session, self.context.key, number)
        self.state.append(number)
        if scripts:
            script = scripts.pop(0) if len(scripts) > 1 else scripts[0]
            return await script(self, session)
        return len(self.state)

    async def book_only_a_row(self, number: int) -> None:
        await add_entry(await self.context.transaction(self.source), self.context.key, number)

    async def book_later(self, number: int) -> None:
        await self.context.send(self.book, number)

    @handler(resumable=True)
    async def book_in_a_step(self, number: int) -> None:
        await self.context.step("book", self.book, number)

    @handler(read_only=True)
    async def look(self) -> tuple[list[int], int]:
        return self.state, self.context.epoch


@pytest.fixture(autouse=True)
def _no_scripts() -> None:
    scripts.clear()


@contextlib.asynccontextmanager
async def node_with(source: Any, store: Any, **config: Any) -> AsyncIterator[Node]:
    async with Node(discovery=[], store=store, provide=providing(source), config=NodeConfig(**config)) as node:
        yield node


@contextlib.asynccontextmanager
async def shop(library: str, database: Database, **config: Any) -> AsyncIterator[Node]:
    """Run a node whose pool has one connection, so that a turn which keeps it stops the next."""
    async with open_source(library, database.address, size=1) as source:
        async with node_with(source, database.address, **config) as node:
            yield node
        assert await database.open_transactions() == 0


async def state_of(ledger: Ledger) -> list[int]:
    return (await ledger.look())[0]


async def until_booked(ledger: Ledger, count: int) -> None:
    async with asyncio.timeout(60):
        while len(await state_of(ledger)) < count:  # noqa: ASYNC110
            await asyncio.sleep(0.02)


def doing(statement: str) -> Script:
    return lambda ledger, session: run_sql(session, statement)


def failing_with(sqlstate: str) -> Script:
    return doing(f"DO $$ BEGIN RAISE EXCEPTION 'planted' USING ERRCODE = '{sqlstate}'; END $$")


NOTHING = doing("SELECT 1")


@pytest.mark.smoke
@each_library
async def test_rows_state_replies_items_and_messages_are_one_commit(library: str, database: Database) -> None:
    async def everything(ledger: Ledger, session: Any) -> int:
        assert await ledger.context.transaction(ledger.source) is session
        await ledger.lines.append(1)
        await ledger.context.send(ledger.context.ref(Ledger, "other").book_only_a_row, len(ledger.state))
        return len(ledger.state)

    async def then_fail(ledger: Ledger, session: Any) -> None:
        await everything(ledger, session)
        await run_sql(session, "SELECT 1")  # flushes
        raise LookupError

    async with shop(library, database) as node:
        ledger = node.ref(Ledger, "ann")
        scripts[:] = [everything, then_fail, everything]
        assert await using(ledger, idempotency_key="one").book(1) == 1
        assert await using(ledger, idempotency_key="one").book(1) == 1
        writers = await database.connection.fetch(
            """SELECT xmin::text FROM entries WHERE actor = 'ann'
            UNION SELECT xmin::text FROM ringcast_reply WHERE id LIKE '%"ann"%'"""
        )
        assert len(writers) == 1
        assert await database.connection.fetchval("""SELECT count(*) FROM ringcast_reply WHERE id LIKE '%"ann"%'""")
        with pytest.raises(LookupError):
            await ledger.book(2)
        await ledger.book_in_a_step(3)
        await ledger.book_later(4)
        await until_booked(ledger, 3)
        assert await node.read(ledger) == await database.numbers("ann") == [1, 3, 4]
        assert [found.key async for found in node.find(Ledger.by_length, 3)] == ["ann"]
        async with asyncio.timeout(60):
            while len(await database.numbers("other")) < 3:  # noqa: ASYNC110
                await asyncio.sleep(0.02)
        assert await database.numbers("other") == [1, 2, 3]


@each_library
async def test_a_large_state_that_a_turn_leaves_alone_stays_whole(library: str, database: Database) -> None:
    async def grow(ledger: Ledger, session: Any) -> None:
        ledger.state.extend(range(2000))

    async def add_only_a_line(ledger: Ledger, session: Any) -> None:
        await ledger.lines.append(ledger.state.pop())

    async with shop(library, database) as node:
        ledger = node.ref(Ledger, "ann")
        scripts[:] = [grow, add_only_a_line]
        await ledger.book(1)
        await ledger.book_only_a_row(2)
        await ledger.book(3)
        await ledger.book_in_a_step(4)
        assert await node.read(ledger) == [1, *range(2000)]
        assert await database.numbers("ann") == [1, 2, 3, 4]


@each_library
async def test_a_fenced_turn_commits_no_rows_even_if_its_state_is_unchanged(library: str, database: Database) -> None:
    async with shop(library, database) as node:
        ledger = node.ref(Ledger, "ann")
        await ledger.book(1)
        await database.connection.execute("UPDATE ringcast_state SET ver = ver + 1 WHERE id LIKE '%\"ann\"%'")
        with pytest.raises(StaleActivation):
            await ledger.book_only_a_row(2)
        await ledger.book_only_a_row(3)
        assert await database.numbers("ann") == [1, 3]


@each_library
async def test_errors_of_the_application_stay_its_own_and_the_activation_goes_on(
    library: str, database: Database
) -> None:
    async def swallow_an_error(ledger: Ledger, session: Any) -> None:
        with contextlib.suppress(Exception):
            await run_sql(session, "SELECT 1 / 0")

    async def fail_in_the_last_flush(ledger: Ledger, session: Any) -> None:
        await run_sql(session, "INSERT INTO names VALUES ('a')")
        session.add(Name(name="a"))

    cases: list[tuple[Script, str]] = [
        (doing("INSERT INTO names VALUES ('a'), ('a')"), "names_pkey"),
        (doing("INSERT INTO late_names VALUES ('a'), ('a')"), "late_names_name_key"),
        (doing("SELECT * FROM no_such_table"), "no_such_table"),
        (swallow_an_error, "transaction is aborted"),
    ]
    if library.startswith("sqlalchemy"):
        cases.append((fail_in_the_last_flush, "names_pkey"))
    async with shop(library, database) as node:
        ledger = node.ref(Ledger, "ann")
        await ledger.book(1)
        before = await ledger.look()
        for script, words in cases:
            scripts[:] = [script]
            with pytest.raises(Exception, match=words) as raised:
                await ledger.book(2)
            assert type(raised.value).__module__.startswith(library.partition("+")[0])
            assert await ledger.look() == before
        assert await database.numbers("ann") == [1]


@each_library
@pytest.mark.parametrize("fault", ["serialization", "deadlock", "connection", "at commit"])
async def test_a_transient_fault_fails_a_call_and_costs_a_step_or_a_message_no_try(
    library: str, fault: str, database: Database
) -> None:
    await database.connection.execute("""
        CREATE FUNCTION conflict() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN RAISE EXCEPTION 'planted' USING ERRCODE = '40001'; END $$;
        CREATE CONSTRAINT TRIGGER conflict AFTER INSERT ON names INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION conflict()""")
    script = {
        "serialization": failing_with("40001"),
        "deadlock": failing_with("40P01"),
        "connection": doing("SELECT pg_terminate_backend(pg_backend_pid())"),
        "at commit": doing("INSERT INTO names VALUES ('a')"),
    }[fault]
    async with shop(library, database) as node:
        ledger = node.ref(Ledger, "ann")
        scripts[:] = [script]
        with pytest.raises(StoreError, match="cut short") as raised:
            await ledger.book(1)
        assert raised.value.certainty is NOT_SENT
        assert raised.value.is_transient
        scripts[:] = [script, script, NOTHING]
        await ledger.book_in_a_step(2)  # it has one try
        scripts[:] = [script, NOTHING]
        await ledger.book_later(3)
        await until_booked(ledger, 2)
        assert await state_of(ledger) == await database.numbers("ann") == [2, 3]
        assert node.stats()["state_fenced"] == 0


@each_library
async def test_a_pool_without_a_free_connection_is_transient(library: str, database: Database) -> None:
    async with (
        open_source(library, database.address, size=1, wait=1) as source,
        node_with(source, database.address, ask_timeout=2) as node,
    ):
        ledger = using(node.ref(Ledger, "ann"), timeout=60)
        async with borrow(source) as held:
            await run_sql(held, "SELECT 1")
            with pytest.raises(StoreError, match="cut short") as raised:
                await ledger.book(1)
        assert (raised.value.certainty, raised.value.is_transient) == (NOT_SENT, True)
        assert await ledger.book(2) == 1


@each_library
async def test_a_handler_that_outwaits_the_limit_loses_its_locks_and_a_try(library: str, database: Database) -> None:
    async def dawdle(ledger: Ledger, session: Any) -> None:
        await run_sql(session, "INSERT INTO names VALUES ('a')")
        await database.connection.execute("INSERT INTO names VALUES ('a')")  # waits until the server has hung up

    async with shop(library, database, ask_timeout=1) as node:
        scripts[:] = [dawdle]
        with pytest.raises(StoreError, match="held its transaction for over 1 s") as raised:
            await using(node.ref(Ledger, "ann"), timeout=60).book_in_a_step(1)
        assert not raised.value.is_transient
        assert await database.numbers("ann") == []


@each_library
async def test_the_settings_hold_when_they_should_and_do_not_outlive_the_transaction(
    library: str, database: Database
) -> None:
    settings = """SELECT concat_ws(' ', current_setting('idle_in_transaction_session_timeout'),
        current_setting('enable_seqscan'), current_setting('jit'))"""
    await database.connection.execute(f"""
        CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
            AS $$ BEGIN INSERT INTO names {settings}; RETURN NULL; END $$;
        CREATE CONSTRAINT TRIGGER note AFTER INSERT ON entries INITIALLY DEFERRED
            FOR EACH ROW EXECUTE FUNCTION note()""")
    async with (
        open_source(library, database.address, size=1) as source,
        node_with(source, database.address, ask_timeout=41, store_timeout=17) as node,
    ):
        scripts[:] = [doing(settings)]
        assert await node.ref(Ledger, "ann").book(1) == "41s on on"
        assert await database.connection.fetchval("SELECT name FROM names") == "17s off off"
        async with borrow(source) as session:
            assert await run_sql(session, settings) == "0 on on"


@each_library
async def test_savepoints_and_rollback_work_and_an_early_commit_is_refused(library: str, database: Database) -> None:
    async def undo_a_part(ledger: Ledger, session: Any) -> None:
        async with savepoint(session):
            await add_entry(session, "ann", 10)
        with contextlib.suppress(LookupError):
            async with savepoint(session):
                await add_entry(session, "ann", 11)
                raise LookupError

    async def start_again(ledger: Ledger, session: Any) -> Any:
        await session.rollback()
        await add_entry(session, "ann", 20)
        return await run_sql(session, "SHOW idle_in_transaction_session_timeout")

    async def commit_and_go_on(ledger: Ledger, session: Any) -> None:
        with pytest.raises(RuntimeError, match="commit"):
            await session.commit()
        if library.startswith("sqlalchemy"):
            with pytest.raises(RuntimeError, match="commit"):
                await (await session.connection()).commit()
        assert await database.numbers("ann") == [1, 10, 20]

    async with shop(library, database) as node:
        ledger = node.ref(Ledger, "ann")
        scripts[:] = [undo_a_part]
        await ledger.book(1)
        assert await database.numbers("ann") == [1, 10]
        if library != "asyncpg":  # its connections have neither method
            scripts[:] = [start_again, commit_and_go_on]
            assert await ledger.book(2) == "30s"
            await ledger.book(3)
            assert await database.numbers("ann") == [1, 10, 20, 3]
        before = await state_of(ledger)
        scripts[:] = [doing("ROLLBACK")]
        with pytest.raises(RuntimeError, match="ended the transaction"):
            await ledger.book(4)
        assert await state_of(ledger) == before


@each_library
async def test_a_cancelled_turn_gives_its_connection_back(library: str, database: Database) -> None:
    sleeping = "SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'PgSleep' AND datname = current_database()"

    async def give_up(ledger: Ledger, session: Any) -> None:
        async with asyncio.timeout(0.2):
            await run_sql(session, "SELECT pg_sleep(600)")

    scripts[:] = [doing("SELECT pg_sleep(600)"), give_up, NOTHING]
    async with open_source(library, database.address, size=1) as source:
        async with node_with(source, database.address, drain_timeout=0.2) as node:
            call = asyncio.ensure_future(node.ref(Ledger, "ann").book(1))
            while not await database.connection.fetchval(sleeping):  # noqa: ASYNC110
                await asyncio.sleep(0.02)
        with pytest.raises(CallError):
            await call
        async with node_with(source, database.address) as node:
            ledger = node.ref(Ledger, "ann")
            with pytest.raises(TimeoutError):  # the handler's own, although it has cost the connection
                await ledger.book(2)
            await ledger.book(3)
            assert await state_of(ledger) == await database.numbers("ann") == [3]


@each_library
async def test_a_connection_to_another_database_is_refused(
    library: str, database: Database, new_database: Callable[[], Any]
) -> None:
    other: Database = await new_database()
    async with open_source(library, other.address) as source:
        for has_a_store in (False, True):
            if has_a_store:
                async with node_with(source, other.address) as own:
                    await own.ref(Ledger, "ann").book(0)
            async with node_with(source, database.address) as node:
                ledger = node.ref(Ledger, "ann")
                before = await ledger.look()
                with pytest.raises(ConfigError, match="must lead to the database"):
                    await ledger.book(1)
                assert await ledger.look() == before
    assert await other.numbers("ann") == [0]


@each_library
async def test_the_store_may_be_in_a_schema_that_the_application_does_not_search(
    library: str, database: Database
) -> None:
    store = f"{database.address}?schema=actors"
    async with open_source(library, database.address) as source, node_with(source, store) as node:
        await node.ref(Ledger, "ann").book_in_a_step(1)
        assert await node.read(node.ref(Ledger, "ann")) == await database.numbers("ann") == [1]


@each_library
async def test_a_real_engine_works_beside_the_memory_store(library: str, database: Database) -> None:
    async with open_source(library, database.address) as source, node_with(source, MemoryStore()) as node:
        ledger = node.ref(Ledger, "ann")
        scripts[:] = [NOTHING, doing("INSERT INTO late_names VALUES ('a'), ('a')")]
        await ledger.book_in_a_step(1)
        with pytest.raises(Exception, match="late_names"):
            await ledger.book(2)
        assert await node.read(ledger) == await database.numbers("ann") == [1]


class TestWithTheFixture:
    @pytest.fixture
    async def sessions(self, database: Database) -> AsyncIterator[Any]:
        async with open_source("sqlalchemy+asyncpg", database.address) as source:
            yield source

    @pytest.fixture
    def ringcast_options(self, sessions: Any) -> dict[str, Any]:
        return {"provide": providing(sessions)}

    async def test_ringcast_node_takes_a_real_engine(self, ringcast_node: Node, database: Database) -> None:
        await ringcast_node.ref(Ledger, "ann").book(1)
        assert await database.numbers("ann") == [1]


async def test_unrelated_serializable_turns_do_not_conflict(database: Database) -> None:
    async with (
        open_source("sqlalchemy+asyncpg", database.address, size=8, isolation_level="SERIALIZABLE") as source,
        node_with(source, database.address) as node,
    ):
        await asyncio.gather(*(node.ref(Ledger, key).look() for key in range(8)))
        await database.connection.execute("ANALYZE")  # so small a table is best scanned

        async def book_many(key: int) -> int:
            conflicts = 0
            for number in range(20):
                try:
                    await node.ref(Ledger, key).book_only_a_row(number)
                except StoreError:
                    conflicts += 1
            return conflicts

        # The page of an index can still be shared. With sequential scans, most of the 160 turns conflict.
        assert sum(await asyncio.gather(*map(book_many, range(8)))) < 30


async def test_a_session_ends_for_good_and_its_objects_stay_readable(database: Database) -> None:
    kept: list[Any] = []

    async def keep(ledger: Ledger, session: Any) -> None:
        kept.extend([session, Entry(actor="kept", number=5)])
        session.add(kept[1])

    async with shop("sqlalchemy+asyncpg", database) as node:
        scripts[:] = [keep]
        await node.ref(Ledger, "ann").book(1)
        session, entry = kept
        assert (entry.number, entry.id) == (5, 2)
        with pytest.raises(InvalidRequestError, match="closed"):
            await run_sql(session, "SELECT 1")


async def test_an_error_of_a_hook_after_the_commit_does_not_undo_the_turn(database: Database) -> None:
    def fail(session: object) -> None:
        raise IntegrityError("", None, Exception())

    async def add_hook(ledger: Ledger, session: Any) -> str:
        event.listen(session.sync_session, "after_commit", fail)
        return "booked"

    async with shop("sqlalchemy+asyncpg", database) as node:
        scripts[:] = [add_hook, NOTHING]
        assert await node.ref(Ledger, "ann").book(1) == "booked"
        await node.ref(Ledger, "ann").book(2)
        assert await state_of(node.ref(Ledger, "ann")) == await database.numbers("ann") == [1, 2]


async def test_a_pool_of_psycopg_may_have_autocommit_and_its_own_rows(database: Database) -> None:
    options = {"autocommit": True, "row_factory": dict_row}
    async with (
        psycopg_pool.AsyncConnectionPool(database.address, min_size=1, kwargs=options, open=False) as pool,
        node_with(pool, database.address) as node,
    ):
        await node.ref(Ledger, "ann").book(1)
        scripts[:] = [failing_with("P0001")]
        with pytest.raises(Exception, match="planted"):
            await node.ref(Ledger, "ann").book(2)
        assert await database.numbers("ann") == [1]
        async with pool.connection() as connection:
            await connection.commit()  # the guard is gone


@pytest.mark.parametrize("library", LIBRARIES[:2])
async def test_sources_and_stores_that_cannot_commit_together_are_refused(
    library: str, database: Database, tmp_path: Path
) -> None:
    async with open_source(library, database.address) as sessions:
        engine = sessions.kw["bind"]
        cases: list[tuple[object, str, str]] = [
            (
                async_sessionmaker(engine.execution_options(isolation_level="AUTOCOMMIT")),
                database.address,
                "AUTOCOMMIT",
            ),
            (async_sessionmaker(binds={Entry: engine}), database.address, "binds="),
            (async_sessionmaker(), database.address, "bound to"),
            (engine, database.address, "not a AsyncEngine"),
            (lambda: sessions(), database.address, "not a function"),
            (sessions, f"sqlite:///{tmp_path}/state.db", "SQLiteStore"),
        ]
        for source, store, words in cases:
            async with node_with(source, store) as node:
                with pytest.raises(ConfigError, match=words):
                    await node.ref(Ledger, "ann").book(1)
    assert await database.numbers("ann") == []


@each_library
@pytest.mark.parametrize("where", ["in a statement", "between statements"])
@pytest.mark.parametrize("set_by", ["database", "handler"])
async def test_exceeding_the_transaction_timeout_uses_a_try(
    library: str, where: str, set_by: str, database: Database
) -> None:
    if database.connection.get_server_version().major < 17:
        pytest.skip("transaction_timeout needs PostgreSQL 17: put the folder of its programs into TESTS_POSTGRESQL_BIN")
    attempts: list[None] = []

    async def dawdle(ledger: Ledger, session: Any) -> None:
        attempts.append(None)
        if set_by == "handler":
            await run_sql(session, "SET LOCAL transaction_timeout = '1s'")
        if where == "in a statement":
            await run_sql(session, "SELECT pg_sleep(20)")
        await run_sql(session, "INSERT INTO names VALUES ('a')")
        await database.connection.execute("BEGIN; INSERT INTO names VALUES ('a'); ROLLBACK")  # waits for the server

    if set_by == "database":
        name = database.address.rpartition("/")[2]
        await database.connection.execute(f"ALTER DATABASE {name} SET transaction_timeout = '1s'")
    async with shop(library, database) as node:
        ledger = using(node.ref(Ledger, "ann"), timeout=30)
        scripts[:] = [dawdle, NOTHING]
        with pytest.raises(StoreError, match="transaction_timeout") as raised:
            await ledger.book_in_a_step(1)
        assert (len(attempts), raised.value.is_transient) == (1, False)

        # A connection that is lost within the limit still costs no try.
        scripts[:] = [doing("SELECT pg_terminate_backend(pg_backend_pid())"), NOTHING]
        await ledger.book_in_a_step(2)
        assert await database.numbers("ann") == [2]
