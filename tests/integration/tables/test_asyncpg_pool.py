"""Quick tests of a turn's transaction on real PostgreSQL, with the one library that every installation for it has."""

from __future__ import annotations

import asyncio
import contextlib
import uuid
from collections.abc import AsyncIterator
from typing import Any, NewType, cast

import asyncpg
import pytest

from ringcast import NOT_SENT, ConfigError, DurableActor, Node, StaleActivation, StoreError, init_store, provided
from tests.integration.tables.packet_proxy import Fault, PacketProxy, packet_proxy
from tests.servers import Server

_asyncpg = cast("Any", asyncpg)

Pool = NewType("Pool", object)


class Stock(DurableActor[int], name="tables.Stock"):
    pool: Any = provided(Pool)

    async def reserve(self, then: str = "SELECT 1") -> int:
        connection = await self.context.transaction(self.pool)
        await connection.execute("INSERT INTO reservations DEFAULT VALUES")
        await connection.execute(then)
        self.state += 1
        return self.state


@contextlib.asynccontextmanager
async def stock_in(server: Server) -> AsyncIterator[tuple[Stock, Any, PacketProxy]]:
    """Yield an actor, a connection to its schema, and the proxy before its pool."""
    schema = f"stock_{uuid.uuid4().hex}"
    options = {"ssl": False, "server_settings": {"search_path": schema}}
    async with contextlib.AsyncExitStack() as stack:
        admin = await _asyncpg.connect(server.address, **options)
        stack.push_async_callback(admin.close)
        await admin.execute(f"CREATE SCHEMA {schema}; CREATE TABLE reservations (id serial)")
        proxy = await stack.enter_async_context(packet_proxy(server.address))

        async def open_pool() -> AsyncIterator[Any]:
            async with _asyncpg.create_pool(proxy.address, min_size=0, max_size=1, **options) as pool:
                yield pool

        await asyncio.to_thread(init_store, f"{server.address}?schema={schema}")  # Other tests have left stores.
        node = Node(discovery=[], store=f"{server.address}?schema={schema}", provide={Pool: open_pool})
        await stack.enter_async_context(node)
        yield node.ref(Stock, "bolts"), admin, proxy


async def test_each_failure_has_its_error_and_leaves_neither_rows_nor_state(server: Server) -> None:
    async with stock_in(server) as (stock, admin, _), asyncio.timeout(100):
        assert await stock.reserve() == 1
        for statement, error, words in [
            ("SELECT 1 / 0", _asyncpg.DivisionByZeroError, "by zero"),
            ("DO $$ BEGIN RAISE USING ERRCODE = '40P01'; END $$", StoreError, "cut short"),
            ("SELECT pg_terminate_backend(pg_backend_pid())", StoreError, "cut short"),
            ("ROLLBACK", RuntimeError, "ended the transaction"),
            ("SET TRANSACTION READ ONLY", ConfigError, "cannot write the actor's state"),
        ]:
            with pytest.raises(error, match=words):
                await stock.reserve(statement)
        await admin.execute("UPDATE ringcast_state SET ver = ver + 1 WHERE id LIKE '%bolts%'")
        with pytest.raises(StaleActivation):
            await stock.reserve()
        assert await stock.reserve() == await admin.fetchval("SELECT count(*) FROM reservations") == 2


async def test_a_lost_commit_gives_the_reply_or_not_sent(server: Server) -> None:
    async with stock_in(server) as (stock, admin, proxy):
        proxy.arm(Fault(0, is_passed_on=False, counts_from=b"COMMIT"))
        with pytest.raises(StoreError) as raised:
            await stock.reserve()
        assert raised.value.certainty is NOT_SENT
        proxy.arm(Fault(0, is_passed_on=True, counts_from=b"COMMIT"))
        assert await stock.reserve() == await admin.fetchval("SELECT count(*) FROM reservations") == 1
        assert proxy.struck.is_set()
