"""A PostgreSQL server, and on it a new database with an application's tables for each test."""

from __future__ import annotations

import contextlib
import uuid
from collections.abc import AsyncIterator, Callable, Iterator
from typing import TYPE_CHECKING, Any, cast

import asyncpg
import pytest

from tests.servers import Server, postgresql_server

if TYPE_CHECKING:
    from .libraries import Database

_asyncpg = cast("Any", asyncpg)


@pytest.fixture(scope="session")
def server() -> Iterator[Server]:
    with postgresql_server() as running:
        yield running


@pytest.fixture
async def new_database(server: Server) -> AsyncIterator[Callable[[], Any]]:
    """Give an async function that creates a database."""
    from tests.integration.tables.libraries import TABLES, Database  # quick tests cannot import the libraries

    async with contextlib.AsyncExitStack() as stack:
        admin = await _asyncpg.connect(server.address)
        stack.push_async_callback(admin.close)
        # No test here crashes the machine, and writing each new database to disk would take most of the time.
        await admin.execute("ALTER SYSTEM SET fsync = off")
        await admin.execute("SELECT pg_reload_conf()")

        async def create() -> Database:
            name = f"shop_{uuid.uuid4().hex}"
            await admin.execute(f"CREATE DATABASE {name}")
            # Hundreds of databases would fill gigabytes, and take minutes to delete at the end.
            stack.push_async_callback(admin.execute, f"DROP DATABASE {name} WITH (FORCE)")
            address = f"{server.address.rpartition('/')[0]}/{name}"
            connection = await _asyncpg.connect(address)
            stack.push_async_callback(connection.close)
            await connection.execute(TABLES)
            return Database(address, connection)

        yield create


@pytest.fixture
async def database(new_database: Callable[[], Any]) -> Database:
    return cast("Database", await new_database())
