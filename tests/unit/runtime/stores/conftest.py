"""Fixtures for an empty store of each kind. Each server is started once."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterator
from pathlib import Path
from typing import Any

import asyncpg
import pytest
import pytest_asyncio
import redis.asyncio

from ringcast.runtime.stores import Store, store_at
from tests.borrowing import borrowed_store
from tests.servers import Server, postgresql_server, redis_server

KINDS = ("memory", "sqlite", "postgresql", "redis")


@pytest.fixture(scope="session")
def postgresql() -> Iterator[Server]:
    """A PostgreSQL server."""
    with postgresql_server() as server:
        yield server


@pytest.fixture(scope="session", name="redis")
def _redis() -> Iterator[Server]:
    """A Redis server."""
    with redis_server() as server:
        yield server


def address(kind: str, request: pytest.FixtureRequest, folder: Path) -> str:
    """Return the address for a kind of store, starting its server if needed."""
    if kind == "memory":
        return "memory:"
    if kind == "sqlite":
        return f"sqlite:///{folder / 'state.db'}"
    server: Server = request.getfixturevalue(kind)
    return server.address


@pytest_asyncio.fixture(params=(*KINDS, "borrowed"))
async def store(request: pytest.FixtureRequest, tmp_path: Path) -> AsyncIterator[Store]:
    """An empty store."""
    if request.param == "borrowed":
        async with borrowed_store(tmp_path) as borrowed:
            yield borrowed
        return
    where = address(request.param, request, tmp_path)
    await empty(where)
    found = store_at(where)
    await found.open()
    yield found
    await found.close()


async def empty(where: str) -> None:
    """Delete the data that other tests left on a server."""
    drivers: Any = asyncpg, redis.asyncio.Redis  # which have no types, or few
    if where.startswith("postgresql:"):
        connection = await drivers[0].connect(where)
        await connection.execute(
            "DROP SCHEMA IF EXISTS ringcast CASCADE; DROP SCHEMA public CASCADE; CREATE SCHEMA public;"
            "GRANT USAGE ON SCHEMA public TO PUBLIC"
        )
        await connection.close()
    elif where.startswith("redis:"):
        async with drivers[1].from_url(where) as client:
            await client.flushdb()
