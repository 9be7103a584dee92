"""One transaction that inserts an order and sends a message, written with each library that `send` serves."""

from __future__ import annotations

import asyncio
import contextlib
import uuid
from collections.abc import Awaitable, Callable
from typing import Any, NamedTuple, cast
from urllib.parse import urlsplit

import django
import psycopg
from django.conf import settings
from django.db.utils import ConnectionHandler
from psycopg.rows import dict_row
from sqlalchemy import NullPool, create_engine, text
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, create_async_engine
from sqlalchemy.orm import Session

from ringcast import BlockingClient, Client, Node
from tests.integration.enqueue.shop import Ledger, connect


class Order(NamedTuple):
    """What to do: insert `number` into the orders, send it to the ledger `key`, and commit or roll back."""

    address: str
    key: str
    number: int
    commits: bool = True

    @property
    def insert(self) -> str:
        return f"INSERT INTO orders VALUES ({self.number})"

    def url(self, driver: str) -> str:
        return self.address.replace("postgresql:", f"postgresql+{driver}:")

    def async_engine(self, driver: str) -> AsyncEngine:
        """Return an engine with the settings that SQLAlchemy's manual gives for PgBouncer."""
        options = {"statement_cache_size": 0, "prepared_statement_name_func": lambda: f"s{uuid.uuid4().hex}"}
        return create_async_engine(
            self.url(driver), poolclass=NullPool, connect_args=options if driver == "asyncpg" else {}
        )


async def _with_async_session(sender: Node | Client, order: Order, driver: str) -> str:
    async with AsyncSession(order.async_engine(driver)) as session:
        await session.execute(text(order.insert))
        id = await sender.send(session, sender.ref(Ledger, order.key).record, order.number)
        await (session.commit() if order.commits else session.rollback())
    return id


async def with_async_connection(sender: Node | Client, order: Order) -> str:
    async with order.async_engine("asyncpg").connect() as connection:
        await connection.execute(text(order.insert))
        id = await sender.send(connection, sender.ref(Ledger, order.key).record, order.number)
        await (connection.commit() if order.commits else connection.rollback())
    return id


async def with_asyncpg(sender: Node | Client, order: Order) -> str:
    connection = await connect(order.address, statement_cache_size=0, ssl=False)
    try:
        await connection.execute("BEGIN")
        await connection.execute(order.insert)
        id = await sender.send(connection, sender.ref(Ledger, order.key).record, number=order.number)
        await connection.execute("COMMIT" if order.commits else "ROLLBACK")
    finally:
        connection.terminate()
    return id


async def with_async_psycopg(sender: Node | Client, order: Order) -> str:
    async with await psycopg.AsyncConnection.connect(order.address) as connection:
        await connection.execute(order.insert.encode())
        id = await sender.send(connection, sender.ref(Ledger, order.key).record, order.number)
        await (connection.commit() if order.commits else connection.rollback())
    return id


def with_session(shop: BlockingClient, order: Order) -> str:
    with Session(create_engine(order.url("psycopg"), poolclass=NullPool)) as session:
        session.execute(text(order.insert))
        id = shop.send(session, shop.ref(Ledger, order.key).record, order.number)
        (session.commit if order.commits else session.rollback)()
    return id


def with_psycopg(shop: BlockingClient, order: Order) -> str:
    unusual: dict[str, Any] = {"row_factory": dict_row, "cursor_factory": psycopg.RawCursor}
    with psycopg.connect(order.address, **unusual) as connection:
        connection.execute(order.insert.encode())
        id = shop.send(connection, shop.ref(Ledger, order.key).record, order.number)
        (connection.commit if order.commits else connection.rollback)()
    return id


def with_django(shop: BlockingClient, order: Order) -> str:
    if not settings.configured:
        cast("Any", settings).configure(LOGGING_CONFIG=None)
        django.setup()
    place = urlsplit(order.address)
    options = {"HOST": place.hostname, "PORT": place.port, "USER": place.username, "NAME": place.path[1:]}
    databases = ConnectionHandler({"default": {"ENGINE": "django.db.backends.postgresql", **options}})
    connection = cast("Any", databases)["default"]
    with contextlib.closing(connection):
        connection.set_autocommit(False)
        with connection.cursor() as cursor:
            cursor.execute(order.insert)
        id = shop.send(connection, shop.ref(Ledger, order.key).record, order.number)
        (connection.commit if order.commits else connection.rollback)()
    return id


ASYNC: dict[str, Callable[[Node | Client, Order], Awaitable[str]]] = {
    "sqlalchemy-asyncpg": lambda sender, order: _with_async_session(sender, order, "asyncpg"),
    "sqlalchemy-psycopg": lambda sender, order: _with_async_session(sender, order, "psycopg"),
    "sqlalchemy-connection": with_async_connection,
    "asyncpg": with_asyncpg,
    "psycopg-async": with_async_psycopg,
}
BLOCKING: dict[str, Callable[[BlockingClient, Order], str]] = {
    "sqlalchemy-sync": with_session,
    "psycopg-sync": with_psycopg,
    "django": with_django,
}
LIBRARIES = [*ASYNC, *BLOCKING]


async def place(library: str, sender: Node | Client, shop: BlockingClient, order: Order) -> str:
    """Run an order's transaction with a library, through whichever of the two senders suits that."""
    if library in ASYNC:
        return await ASYNC[library](sender, order)
    return await asyncio.to_thread(BLOCKING[library], shop, order)
