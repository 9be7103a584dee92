"""A message that `send` inserts is delivered once if its transaction commits, and never otherwise."""

from __future__ import annotations

import asyncio
import subprocess
import sys
from contextvars import ContextVar
from pathlib import Path
from typing import Any, cast

import asyncpg
import psycopg
import pytest
from sqlalchemy import NullPool, create_engine, event
from sqlalchemy.ext.asyncio import AsyncSession, create_async_engine
from sqlalchemy.orm import DeclarativeBase, Mapped, Session, mapped_column

import ringcast
from ringcast import Client, CodecError, ConfigError, DurableActor, Node, NodeConfig, RunHandle, StoreError, job
from ringcast.runtime.stores import MemoryStore, Write, Written
from ringcast.runtime.stores.postgresql.store import PostgreSQLStore
from ringcast.testing import wait_for_sent_work
from tests.integration.enqueue.libraries import ASYNC, LIBRARIES, Order, place
from tests.integration.enqueue.shop import NOWHERE, Database, Ledger, connected, new_database, recorded
from tests.servers import Server, postgresql_server
from tests.unit.runtime.places import eventually

pytestmark = pytest.mark.slow


@pytest.mark.smoke
async def test_each_library_sends_with_its_commit_and_not_with_its_rollback(database: Database) -> None:
    expected: list[tuple[int, str]] = []
    async with database.node() as node:
        with ringcast.connect(NOWHERE) as shop:
            for number, library in enumerate(LIBRARIES):
                await place(library, node, shop, Order(database.address, "a", -1, commits=False))
                expected.append((number, await place(library, node, shop, Order(database.address, "a", number))))
        assert await recorded(node, "a", len(expected)) == await database.orders()
        assert await node.ref(Ledger, "a").entries() == expected


@pytest.mark.parametrize("schema", ["", "?schema=actors"])
async def test_clients_and_stopped_nodes_send_while_no_node_runs(database: Database, schema: str) -> None:
    store = database.address + schema
    async with database.node(store=store) as former:
        pass
    senders: list[Node | Client] = [Client(NOWHERE), former, database.node(store=store)]
    with ringcast.connect(NOWHERE) as shop:
        for number, library in enumerate(LIBRARIES):
            await place(library, senders[number % 3], shop, Order(database.address, "a", number))
    async with database.node(store=store) as node:
        assert await recorded(node, "a", len(LIBRARIES)) == list(range(len(LIBRARIES)))


async def test_a_connected_client_finds_the_run_that_it_has_sent(database: Database) -> None:
    async with database.node() as node, Client([node.address]) as client:
        async with database.admin.transaction():
            id = await client.send(database.admin, client.ref("enqueue.Ledger", "a").place, 21)
        await recorded(node, "a", 1)
        assert await RunHandle(client.ref(Ledger, "a").place, id).result() == 42


async def test_a_transaction_that_commits_late_is_not_missed(database: Database) -> None:
    async with database.node() as node, connected(database.address) as slow:
        ledger = node.ref(Ledger, "a")
        async with slow.transaction():
            await node.send(slow, ledger.record, 2)
            await node.send(database.admin, ledger.record, 1)
            assert await recorded(node, "a", 1) == [1]
            await node.send(slow, ledger.record, 3)
        assert await recorded(node, "a", 3) == [1, 2, 3]


async def test_a_savepoint_takes_its_messages_back(database: Database) -> None:
    async with database.node() as node, database.admin.transaction():
        await database.admin.execute("SAVEPOINT one")
        await node.send(database.admin, node.ref(Ledger, "a").record, 1)
        await database.admin.execute("ROLLBACK TO one")
        await node.send(database.admin, node.ref(Ledger, "a").record, 2)
    async with database.node() as node:
        assert await recorded(node, "a", 1) == [2]


async def test_a_role_needs_only_to_insert_items(database: Database) -> None:
    async with database.node() as node:
        address = await database.role("INSERT ON orders, ringcast_item")
        await ASYNC["asyncpg"](node, Order(address, "a", 1))
        await ASYNC["asyncpg"](Client(NOWHERE), Order(address, "a", 2))
        with pytest.raises(cast("Any", asyncpg).InsufficientPrivilegeError, match="ringcast_item"):
            await ASYNC["asyncpg"](node, Order(await database.role("INSERT ON orders"), "a", 3))
        assert await recorded(node, "a", 2) == [1, 2]


async def test_a_pool_lends_a_connection_that_sends_to_a_queue(database: Database) -> None:
    async with database.node() as node, cast("Any", asyncpg).create_pool(database.address, min_size=1) as pool:
        async with pool.acquire() as connection, connection.transaction():
            await node.send(connection, node.queue("mails", str).put, "hello")
        async with node.queue("mails", str).take() as mail:
            assert mail == "hello"
        with pytest.raises(TypeError, match="in no transaction"):
            await node.send(pool, node.ref(Ledger, "a").record, 1)


async def test_sending_goes_on_after_a_restart_of_the_server() -> None:
    with postgresql_server() as server, ringcast.connect(NOWHERE) as shop:
        async with new_database(server) as database, database.node() as node:
            for number, library in enumerate(["asyncpg", "django", "asyncpg", "django"]):
                if number == 2:
                    await asyncio.to_thread(server.stop)
                    await asyncio.to_thread(server.start)
                    await wait_for_server(database.address)
                await place(library, node, shop, Order(database.address, "a", number))
                assert await recorded(node, "a", number + 1) == list(range(number + 1))


async def wait_for_server(address: str) -> None:
    while True:
        try:
            async with connected(address):
                return
        except cast("Any", asyncpg).CannotConnectNowError:
            await asyncio.sleep(0.05)


@pytest.mark.parametrize("has_store", [False, True])
async def test_a_connection_to_another_database_is_refused(server: Server, database: Database, has_store: bool) -> None:
    async with new_database(server) as other, database.node() as node:
        if has_store:
            async with other.node():
                pass
        for send in ASYNC.values():
            with pytest.raises(ConfigError, match="another database"):
                await send(node, Order(other.address, "a", 1))
        if not has_store:
            with pytest.raises(ConfigError, match="no ringcast store"):
                await ASYNC["asyncpg"](Client(NOWHERE), Order(other.address, "a", 1))
        assert await other.orders() == []
        await ASYNC["asyncpg"](node, Order(database.address, "a", 2))
        assert await recorded(node, "a", 1) == [2]


async def test_a_node_that_was_never_started_sends_only_to_its_own_store(server: Server, database: Database) -> None:
    async with new_database(server) as other:
        async with other.node(), database.node(store=f"{database.address}?schema=others"):
            pass
        node = database.node()
        record = node.ref(Ledger, "a").record
        with pytest.raises(ConfigError, match="no ringcast store"):
            await node.send(database.admin, record, -1)
        ringcast.init_store(database.address)
        with pytest.raises(ConfigError, match="another database"):
            await node.send(other.admin, record, -2)
        await database.admin.execute("SET search_path = others")
        await node.send(database.admin, record, 1)
    async with database.node() as node:
        assert await recorded(node, "a", 1) == [1]


async def test_a_node_that_may_have_no_items_does_not_try_until_it_may(server: Server, database: Database) -> None:
    async with Node(discovery=[], store=database.address, hosts=[]):
        await database.admin.execute("ALTER TABLE ringcast_item RENAME TO hidden")
    await database.admin.execute("REVOKE CREATE ON SCHEMA public FROM PUBLIC")
    limited = await database.role("ALL ON ringcast_state, ringcast_reply, ringcast_store, hidden")
    logged = len(server.log.read_text())
    async with Node(discovery=[], store=limited, hosts=[]) as node:
        assert "permission denied" not in server.log.read_text()[logged:]
        await database.admin.execute("ALTER TABLE hidden RENAME TO ringcast_item")
        await node.send(database.admin, node.ref(Ledger, "a").record, 1)
        await eventually(lambda: node.stats()["messages_unsent"] == 1, 30)


class CountingPostgreSQLStore(PostgreSQLStore):
    def __init__(self, address: str) -> None:
        super().__init__(address)
        cast("Any", self).enqueued = 0


class CountingMemoryStore(MemoryStore):
    def __init__(self) -> None:
        super().__init__()
        cast("Any", self).enqueued = 0


async def test_an_applications_store_may_have_an_attribute_named_enqueued(database: Database) -> None:
    async with Node(discovery=[], store=CountingPostgreSQLStore(database.address), hosts=[Ledger.__module__]) as node:
        await node.ref(Ledger, "a").record(1)
        with pytest.raises(ConfigError, match="without a wrapper"):
            await node.send(database.admin, node.ref(Ledger, "a").record, 2)


async def test_such_a_memory_store_still_takes_messages(database: Database) -> None:
    engine = create_async_engine(database.address.replace("postgresql:", "postgresql+asyncpg:"), poolclass=NullPool)
    async with Node(discovery=[], store=CountingMemoryStore(), hosts=[Ledger.__module__]) as node:
        async with AsyncSession(engine) as session, session.begin():
            await node.send(session, node.ref(Ledger, "a").record, 2)
        assert await recorded(node, "a", 1) == [2]


async def test_a_client_refuses_to_guess_between_two_stores(database: Database) -> None:
    for schema in ("one", "two"):
        ringcast.init_store(f"{database.address}?schema={schema}")
    client = Client(NOWHERE)
    with pytest.raises(ConfigError, match="one, two"):
        await client.send(database.admin, client.ref(Ledger, "a").record, 1)
    await database.admin.execute("SET search_path = two")
    await client.send(database.admin, client.ref(Ledger, "a").record, 2)
    async with database.node(store=f"{database.address}?schema=two") as node:
        assert await recorded(node, "a", 1) == [2]


class Base(DeclarativeBase):
    pass


class OrderRow(Base):
    __tablename__ = "orders"
    id: Mapped[int] = mapped_column(primary_key=True)


@pytest.mark.parametrize("autoflush", [True, False])
async def test_a_session_is_flushed_first_if_it_has_autoflush(database: Database, autoflush: bool) -> None:
    ringcast.init_store(database.address)
    client = Client(NOWHERE)
    record = client.ref(Ledger, "a").record
    engine = create_async_engine(database.address.replace("postgresql:", "postgresql+asyncpg:"), poolclass=NullPool)
    async with AsyncSession(engine, autoflush=autoflush) as session:
        session.add(OrderRow(id=1))
        await client.send(session, record, 1)
        assert bool(session.new) != autoflush

    blocking = create_engine(database.address.replace("postgresql:", "postgresql+psycopg:"), poolclass=NullPool)
    with Session(blocking, autoflush=autoflush) as plain, ringcast.connect(NOWHERE) as actors:
        record = actors.ref(Ledger, "a").record
        event.listen(plain, "after_flush", lambda *_: actors.send(plain, record, 2))
        plain.add(OrderRow(id=1))
        actors.send(plain, record, 1)
        assert bool(plain.new) != autoflush
        plain.commit()


class Wrapper(PostgreSQLStore):
    async def write(self, write: Write) -> Written:
        return await super().write(write)


async def test_what_cannot_be_one_commit_is_refused(database: Database, tmp_path: Path) -> None:
    url = database.address.replace("postgresql:", "postgresql+asyncpg:")
    engine = create_async_engine(url, poolclass=NullPool)
    async with database.node(config=NodeConfig(max_state_bytes=2000)) as node:
        record = node.ref(Ledger, "a").record
        for session, why in [
            (AsyncSession(engine.execution_options(isolation_level="AUTOCOMMIT")), "AUTOCOMMIT"),
            (AsyncSession(engine, binds={Database: engine}), "binds="),
        ]:
            async with session:
                with pytest.raises(ConfigError, match=why):
                    await node.send(session, record, 1)
        with (
            Session(create_engine("sqlite://", poolclass=NullPool)) as local,
            pytest.raises(ConfigError, match="sqlite"),
        ):
            await node.send(local, record, 1)
        with pytest.raises(TypeError, match="missing a required argument"):
            await node.send(database.admin, cast("Any", record))
        with pytest.raises(CodecError):
            await node.send(database.admin, cast("Any", record), object())
        with pytest.raises(StoreError, match="max_state_bytes=2000"):
            await node.send(database.admin, record, 1, "x" * 2000)
    with ringcast.connect(NOWHERE) as shop, pytest.raises(TypeError, match="must be awaited"):
        shop.send(database.admin, shop.ref(Ledger, "a").record, 1)
    for store in (f"sqlite:///{tmp_path}/state.db", Wrapper(database.address)):
        async with Node(discovery=[], store=store, hosts=[]) as node:
            with pytest.raises(ConfigError, match="PostgreSQL database that has your tables"):
                await node.send(database.admin, node.ref(Ledger, "a").record, 1)


@pytest.mark.thorough
async def test_the_memory_store_follows_a_session_of_sqlalchemy(database: Database) -> None:
    engine = create_async_engine(database.address.replace("postgresql:", "postgresql+asyncpg:"), poolclass=NullPool)
    async with database.node(store="memory:") as node, AsyncSession(engine) as session:
        record = node.ref(Ledger, "a").record
        await node.send(session, record, -1)
        await session.rollback()
        await node.send(session, record, -2)
        await session.close()
        async with session.begin():
            await node.send(session, record, 1)
            async with session.begin_nested():
                await node.send(session, record, 2)
            outer = await session.begin_nested()
            async with session.begin_nested():
                await node.send(session, record, -3)
            await outer.rollback()
            await node.send(session, record, 3)
            assert await node.ref(Ledger, "a").entries() == []
        assert await recorded(node, "a", 3) == [1, 2, 3]
        with pytest.raises(ConfigError, match="cannot tell when"):
            await node.send(database.admin, record, 4)


ONLY_ASYNCPG = """
import asyncio, sys, asyncpg
from ringcast import Client, DurableActor, Node

class Tally(DurableActor[int], name="only.Tally"):
    async def add(self) -> None:
        self.state += 1

async def main():
    connection = await asyncpg.connect(sys.argv[1])
    async with Node(discovery=[], store=sys.argv[1]) as node:
        await node.send(connection, node.ref(Tally, 1).add)
        await Client([node.address]).send(connection, node.ref(Tally, 1).add)
        while await node.read(node.ref(Tally, 1)) != 2:
            await asyncio.sleep(0.02)
    print(*{"sqlalchemy", "psycopg", "django", "pydantic"} & set(sys.modules), end="")

asyncio.run(main())
"""


def test_no_library_is_imported_that_the_application_has_not_brought(server: Server, tmp_path: Path) -> None:
    (program := tmp_path / "only.py").write_text(ONLY_ASYNCPG)
    done = subprocess.run([sys.executable, program, server.address], capture_output=True, text=True, check=True)
    assert done.stdout == ""


tenant: ContextVar[str] = ContextVar("tenant", default="default")


class Tenants(DurableActor[list[str]], name="enqueue.Tenants"):
    async def note(self) -> None:
        self.state.append(tenant.get())

    async def seen(self) -> list[str]:
        return self.state


def send_blocking(client: Any, address: str) -> None:
    with psycopg.connect(address) as connection:
        client.send(connection, client.ref(Tenants, 1).note)


@job(name="enqueue.send_from_a_job")
def send_from_a_job(address: str) -> None:
    send_blocking(ringcast.own_node(), address)
    tenant.set("set in the job")
    send_blocking(ringcast.own_node(), address)


async def test_each_sender_stores_its_carried_variables(database: Database) -> None:
    client = Client(NOWHERE, carry=[tenant])
    async with Node(store=database.address, discovery=[], hosts=[__name__], carry=[tenant]) as node:
        with tenant.set("client"):
            await client.send(database.admin, client.ref(Tenants, 1).note)
        with tenant.set("blocking"), ringcast.connect(NOWHERE, carry=[tenant]) as shop:
            await asyncio.to_thread(send_blocking, shop, database.address)
        with tenant.set("thread"):
            await asyncio.to_thread(send_blocking, ringcast.own_node(), database.address)
        with tenant.set("job"):
            await (await node.enqueue(send_from_a_job, database.address)).result()
        await wait_for_sent_work(node)
        assert await node.ref(Tenants, 1).seen() == ["client", "blocking", "thread", "job", "set in the job"]
