"""`sent_messages` and `wait_for_sent_work`, with PostgreSQL and the libraries that applications bring."""

from __future__ import annotations

import asyncio
from datetime import date

import psycopg
import pytest
from sqlalchemy import create_engine
from sqlalchemy.ext.asyncio import AsyncSession
from sqlalchemy.orm import Session

import ringcast
from ringcast import Client, Node, init_store
from ringcast.testing import SentMessage, sent_messages, wait_for_sent_work
from tests.integration.enqueue.libraries import Order
from tests.integration.enqueue.shop import NOWHERE, TIMEOUT, Address, Database, Ledger

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("driver", [pytest.param("asyncpg", marks=pytest.mark.thorough), "psycopg"])
async def test_only_the_messages_of_the_open_transaction_are_listed(database: Database, driver: str) -> None:
    init_store(f"{database.address}?schema=work")
    client = Client(NOWHERE)

    async def send(connection: object, number: int) -> str:
        return await client.send(connection, client.ref(Ledger, number).record, number)

    async with AsyncSession(Order(database.address, "", 0).async_engine(driver)) as session:
        await send(database.admin, 0)
        assert await sent_messages(session) == []

        expected = [await send(session, 1)]
        await send(database.admin, 2)
        async with session.begin_nested():
            expected.append(await send(session, 3))
        savepoint = await session.begin_nested()
        await send(session, 4)
        await savepoint.rollback()
        expected.append(await send(session, 5))
        assert [message.id for message in await sent_messages(session)] == expected

        await session.commit()
        assert await sent_messages(session) == []


async def test_a_blocking_connection_lists_the_arguments_from_python_and_sql(database: Database) -> None:
    init_store(database.address)
    home = Address("Oslo", date(2020, 1, 2))
    with ringcast.connect(NOWHERE) as shop, psycopg.connect(database.address) as connection:
        first = shop.send(connection, shop.ref(Ledger, "ann").move, home)
        [(second,)] = connection.execute("""SELECT ringcast_send('enqueue.Ledger', 7, 'record', '{"number": 2}')""")
        assert sent_messages(connection) == [
            SentMessage(first, "enqueue.Ledger", "ann", "move", (home,), {}),
            SentMessage(second, "enqueue.Ledger", 7, "record", (), {"number": 2}),
        ]


async def test_a_session_on_sqlite_lists_what_it_has_sent_to_the_memory_store(ringcast_node: Node) -> None:
    with Session(create_engine("sqlite://")) as session:
        assert sent_messages(session) == []
        await ringcast_node.send(session, ringcast_node.ref(Ledger, "ann").record, 1)
        assert [message.args for message in sent_messages(session)] == [(1,)]
        session.rollback()
        assert sent_messages(session) == []


async def test_work_from_before_the_start_is_awaited_from_another_thread(database: Database) -> None:
    init_store(database.address)
    await database.admin.execute(
        "SELECT ringcast_send('enqueue.Ledger', 1, 'place', jsonb_build_object('number', n)) "
        "FROM generate_series(1, 20) AS n"
    )
    async with database.node() as node:
        await asyncio.to_thread(asyncio.run, wait_for_sent_work(node, within=TIMEOUT))
        assert len(await node.ref(Ledger, 1).entries()) == 20

        await database.admin.execute("SELECT ringcast_send('enqueue.Legder', 1, 'place')")
        await database.admin.execute("SELECT ringcast_send('enqueue.Ledger', 1, 'plaec')")
        with pytest.raises(AssertionError, match=r"(?s)plaec.*no member of the cluster hosts"):
            await wait_for_sent_work(node, within=TIMEOUT)
