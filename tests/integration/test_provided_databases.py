"""SQLAlchemy's async engine, a psycopg pool and an anyio task group as a node's dependencies."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from typing import Any

import anyio
import anyio.abc
import pytest
from psycopg import AsyncConnection
from psycopg_pool import AsyncConnectionPool
from sqlalchemy import text
from sqlalchemy.ext.asyncio import AsyncEngine, AsyncSession, async_sessionmaker, create_async_engine

from ringcast import Actor, ConfigError, Node, provided
from tests.servers import postgresql_server
from tests.unit.runtime.places import eventually, new_cluster

pytestmark = pytest.mark.slow


class Order(Actor):
    sessions = provided(async_sessionmaker[AsyncSession])

    async def place(self) -> None:
        await self._note("placed")

    async def on_stop(self, reason: str) -> None:
        await self._note(reason)

    async def _note(self, what: str) -> None:
        async with self.sessions.begin() as session:
            await session.execute(text("INSERT INTO notes VALUES (:what)"), {"what": what})


class Report(Actor):
    pool = provided(AsyncConnectionPool[AsyncConnection[Any]])

    async def double(self, number: int) -> int:
        async with self.pool.connection() as connection:
            row = await (await connection.execute("SELECT 2 * %s FROM pg_sleep(0.02)", [number])).fetchone()
        assert row is not None
        return int(row[0])


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with postgresql_server() as server:
        yield server.address


async def rows(address: str, query: bytes) -> list[Any]:
    async with await AsyncConnection.connect(address) as connection:
        return await (await connection.execute(query)).fetchall()


async def test_actors_write_through_one_engine_until_the_last_has_stopped(address: str) -> None:
    @asynccontextmanager
    async def open_engine() -> AsyncIterator[AsyncEngine]:
        engine = create_async_engine(address.replace("postgresql:", "postgresql+psycopg:"), pool_size=3)
        async with engine.begin() as connection:
            await connection.execute(text("CREATE TABLE notes (what text)"))
        yield engine
        await engine.dispose()

    def sessions() -> async_sessionmaker[AsyncSession]:
        return async_sessionmaker(node.provided(AsyncEngine))

    provide: dict[Any, Any] = {AsyncEngine: open_engine, async_sessionmaker[AsyncSession]: sessions}
    node = Node(cluster=new_cluster(), discovery=[], provide=provide)
    async with node:
        await asyncio.gather(*(node.ref(Order, number).place() for number in range(20)))
        pool = node.provided(AsyncEngine).pool
    assert await rows(address, b"SELECT what, count(*) FROM notes GROUP BY 1 ORDER BY 1") == [
        ("leaving", 20),
        ("placed", 20),
    ]
    assert "Connections in pool: 0" in pool.status()


async def test_a_pool_goes_on_growing_after_the_first_actor_that_used_it_has_stopped(address: str) -> None:
    key = AsyncConnectionPool[AsyncConnection[Any]]
    provide = {key: lambda: key(address, min_size=1, max_size=4, open=False)}
    async with Node(cluster=new_cluster(), discovery=[], provide=provide) as node:
        pool = node.provided(key)
        assert await node.ref(Report, "first").double(1) == 2
        await node.stop(node.ref(Report, "first"))
        assert await asyncio.gather(*(node.ref(Report, n).double(n) for n in range(24))) == list(range(0, 48, 2))
        assert pool.get_stats()["pool_size"] > 2
    assert pool.closed


async def test_a_database_that_refuses_stops_the_start(address: str) -> None:
    node = Node(
        cluster=new_cluster(),
        discovery=[],
        provide={AsyncConnection: lambda: AsyncConnection.connect(address, dbname="none")},
    )
    with pytest.raises(ConfigError, match=r"provider of psycopg\.AsyncConnection has failed.*none"):
        await node.start()


@pytest.mark.parametrize("fails", [False, True])
async def test_an_anyio_task_group_lives_as_long_as_the_node_and_the_node_no_longer_than_it(fails: bool) -> None:
    async def fail() -> None:
        raise OSError("the pipe has closed")

    async with Node(
        cluster=new_cluster(), discovery=[], provide={anyio.abc.TaskGroup: anyio.create_task_group}
    ) as node:
        done = anyio.Event()
        node.provided(anyio.abc.TaskGroup).start_soon(fail if fails else done.wait)
        if fails:
            await eventually(lambda: not node.ready)
        done.set()
