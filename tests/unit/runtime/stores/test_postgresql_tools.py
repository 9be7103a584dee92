"""PostgreSQL's ordinary tools and limits, against a store from which a row was removed."""

from __future__ import annotations

import asyncio
import contextlib
import os
import subprocess
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, cast

import asyncpg
import pytest
import pytest_asyncio

from ringcast import ConfigError, DurableActor, Node, StoreError
from ringcast.runtime.cli.rotation import changed
from ringcast.runtime.node import instance
from ringcast.runtime.stores import connections
from ringcast.runtime.stores.postgresql.address import PostgreSQLAddress
from ringcast.runtime.stores.postgresql.server import FAILURES, PostgreSQLServer
from ringcast.security.secret import Secret, new_key
from ringcast.stores import Claim, RemovingStore, Write, store_at
from tests.faults.chaos.poolers import failed_calls, refusing_proxy
from tests.postgresql_pair import pgbouncer, said
from tests.servers import Server, postgresql_server, wait_until_ready
from tests.unit.runtime.stores.conftest import empty

ROWS = "SELECT id, ver, payload FROM {}ringcast_state WHERE payload IS NOT NULL ORDER BY id"
RELEASED_FUNCTION = Path(__file__).parents[3].joinpath("released", "data-973eae86", "postgresql.sql")


@pytest_asyncio.fixture
async def admin(postgresql: Server) -> AsyncIterator[Any]:
    await empty(postgresql.address)
    connection: Any = await cast("Any", asyncpg).connect(postgresql.address)
    yield connection
    await connection.execute("DROP SCHEMA IF EXISTS moved CASCADE")
    await connection.close()


async def fill(address: str) -> None:
    """Save rows in an early view, remove one in a later view, and save the others again."""
    store = cast("RemovingStore", store_at(address))
    await store.open()
    try:
        for id, view in (("a", 1), ("b", 1), ("gone", 2)):
            await store.claim(Claim(id, "one", view, "node"))
        assert await store.remove_rows([("gone", 1)]) == ["gone"]
        for id in "ab":
            await store.write(Write(id, 1, os.urandom(16), 1, id.encode()))
    finally:
        await store.close()


@pytest.mark.slow
@pytest.mark.smoke
@pytest.mark.parametrize("dumps", [[[]], [["--schema-only"], ["--data-only"]], [["-s"], ["-a", "--inserts"]]])
async def test_a_dump_is_loaded_whole(postgresql: Server, admin: Any, dumps: list[list[str]]) -> None:
    def tool(name: str, *words: str, given: bytes | None = None) -> bytes:
        command = [str(Path(postgresql.command[0]).with_name(name)), *words]
        return subprocess.run(command, input=given, capture_output=True, check=True).stdout

    await fill(postgresql.address)
    await admin.execute("CREATE DATABASE loaded")
    target = postgresql.address.rpartition("/")[0] + "/loaded"
    try:
        for options in dumps:
            tool("psql", target, "-v", "ON_ERROR_STOP=1", given=tool("pg_dump", *options, postgresql.address))
        found = tool("psql", target, "-Atc", ROWS.format(""))
        assert found == tool("psql", postgresql.address, "-Atc", ROWS.format("")) == b"a|2|\\x61\nb|2|\\x62\n"
    finally:
        await admin.execute("DROP DATABASE loaded")


@pytest.mark.slow
@pytest.mark.parametrize("data", [["-a"], ["-a", "--inserts"], ["-a", "--disable-triggers"], []], ids=str)
async def test_a_dump_with_the_released_function_is_whole_or_refused(
    postgresql: Server, admin: Any, data: list[str]
) -> None:
    def tool(name: str, *words: str, given: bytes | None = None) -> bytes:
        command = [str(Path(postgresql.command[0]).with_name(name)), *words]
        return subprocess.run(command, input=given, capture_output=True, check=True).stdout

    async def load_and_open(between: str = "") -> bytes:
        await admin.execute("CREATE DATABASE loaded")
        store = store_at(target)
        try:
            tool("psql", target, "-v", "ON_ERROR_STOP=1", given=schema + between.encode() + rest)
            await store.open()
            return tool("psql", target, "-Atc", ROWS.format(""))
        finally:
            await store.close()
            await admin.execute("DROP DATABASE loaded WITH (FORCE)")

    await fill(f"{postgresql.address}?schema=public")  # where that release has its function
    released = RELEASED_FUNCTION.read_text()
    await admin.execute(released[: released.index("$$;") + 3].replace("CREATE", "CREATE OR REPLACE", 1))
    target = postgresql.address.rpartition("/")[0] + "/loaded"
    schema = tool("pg_dump", "-s", postgresql.address) if data else b""
    rest = tool("pg_dump", *data, postgresql.address)
    step = ""
    if data and "--disable-triggers" not in data:
        with pytest.raises(ConfigError, match="may lack rows") as refusal:
            await load_and_open()
        step = str(refusal.value).splitlines()[1]
    assert await load_and_open(step) == b"a|2|\\x61\nb|2|\\x62\n"


async def test_the_table_of_items_gets_the_grants_of_the_others(postgresql: Server, admin: Any) -> None:
    await fill(postgresql.address)
    await admin.execute(
        """DROP TABLE ringcast_item; CREATE ROLE "the backup"; CREATE ROLE other_node; CREATE ROLE of_replies;
        GRANT SELECT ON ringcast_state, ringcast_reply, ringcast_store TO "the backup";
        GRANT DELETE ON ringcast_reply TO "the backup";
        GRANT SELECT, INSERT, UPDATE, DELETE ON ringcast_state, ringcast_reply, ringcast_store TO other_node;
        GRANT SELECT ON ringcast_reply TO of_replies"""
    )
    store = cast("RemovingStore", store_at(postgresql.address))
    try:
        await store.open()
        assert await store.items("a", None, 1) == []
        may = "SELECT has_table_privilege($1, 'ringcast_item', $2)"
        roles = ("the backup", "other_node", "of_replies")
        assert [await admin.fetchval(may, role, "SELECT") for role in roles] == [True, True, False]
        assert [await admin.fetchval(may, role, "DELETE") for role in roles] == [False, True, False]
    finally:
        await store.close()
        names = '"the backup", other_node, of_replies'
        await admin.execute(f"DROP OWNED BY {names}; DROP ROLE {names}")


async def test_the_tables_can_move_to_another_schema_after_the_released_function_is_renewed(
    postgresql: Server, admin: Any
) -> None:
    await fill(f"{postgresql.address}?schema=public")  # where that release has its function
    released = RELEASED_FUNCTION.read_text()
    await admin.execute(released[: released.index("$$;") + 3].replace("CREATE", "CREATE OR REPLACE", 1))
    await admin.execute("CREATE SCHEMA moved")
    for table in ("state", "store", "reply", "item"):
        await admin.execute(f"ALTER TABLE ringcast_{table} SET SCHEMA moved")
    store = store_at(f"{postgresql.address}?schema=moved")
    await store.open()
    try:
        assert await store.claim(Claim("late", "one", 1, "node")) is None, "the trigger still refuses an earlier view"
        claimed = await store.claim(Claim("new", "one", 2, "node"))
        assert (claimed and claimed.ver) == 2
    finally:
        await store.close()
        await admin.execute("DROP SCHEMA moved CASCADE")


async def test_one_setting_bounds_the_connections_and_idle_ones_go(
    postgresql: Server, admin: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def count() -> int:
        return cast("int", await admin.fetchval("SELECT count(*) FROM pg_stat_activity WHERE application_name = 'few'"))

    with pytest.raises(ConfigError, match="at least 2"):
        store_at(f"{postgresql.address}?max_connections=1")
    monkeypatch.setattr(connections, "SURPLUS_IDLE", 0.05)
    store = store_at(f"{postgresql.address}?max_connections=3&application_name=few")
    await store.open()
    try:
        async with admin.transaction():
            await admin.execute("LOCK TABLE ringcast_state")
            reads = asyncio.gather(*(store.due(0, None, 1) for _ in range(8)))
            while await admin.fetchval("SELECT count(*) FROM pg_locks WHERE NOT granted") < 2:
                pass
        await reads
        assert await count() <= 2, "the third is for the cluster's row"
        while await count() > 1:
            pass
    finally:
        await store.close()


class Account(DurableActor[int], name="tools.Account"):
    async def add(self) -> None:
        self.state += 1


@pytest.mark.slow
@pytest.mark.thorough
async def test_a_node_that_can_save_no_more_is_not_ready_and_ends_after_a_rollback(
    postgresql: Server, admin: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(instance, "ROLLBACK_GRACE", 0.2)
    async with Node(discovery=[], secret=os.urandom(32), store=postgresql.address) as node:
        account, id = node.ref(Account, 1), await admin.fetchval("SELECT id FROM ringcast_store")
        await account.add()
        await admin.execute("UPDATE ringcast_store SET id = 'another'")
        with pytest.raises(StoreError, match="not the store that was opened"):
            await account.add()
        assert not node.ready
        await admin.execute("UPDATE ringcast_store SET id = $1", id)
        while not node.ready:  # noqa: ASYNC110  # without a call, as no platform sends one any more
            await asyncio.sleep(0.05)
        await account.add()
        await admin.execute("UPDATE ringcast_state SET ver = 1, op_id = NULL WHERE id LIKE '%tools.Account%'")
        with pytest.raises(StoreError, match="older state"):
            await account.add()
        assert not node.ready
        async for _ in node.events():
            pass


@pytest.mark.slow
@pytest.mark.smoke
async def test_a_node_starts_behind_a_proxy_that_refuses_settings(postgresql: Server, admin: Any) -> None:
    async with refusing_proxy(postgresql) as address:
        assert await failed_calls(address, 1, 0.5) == []


@pytest.mark.slow
async def test_nodes_share_a_session_pooler_with_one_connection_for_each(postgresql: Server, admin: Any) -> None:
    with pgbouncer(postgresql, "session") as pooler:
        assert await failed_calls(pooler.address, 4, 8) == []


@pytest.mark.slow
async def test_a_client_that_falls_silent_in_a_transaction_loses_its_locks(postgresql: Server, admin: Any) -> None:
    await fill(postgresql.address)
    connection = await PostgreSQLServer(PostgreSQLAddress(postgresql.address)).connect()
    try:
        with contextlib.suppress(*FAILURES):
            async with connection.read_committed(0.2):
                await connection.execute("UPDATE ringcast_state SET owner = 'ghost'")
                await admin.execute("UPDATE ringcast_state SET owner = 'next'", timeout=30)
        assert await admin.fetchval("SELECT array_agg(DISTINCT owner) FROM ringcast_state") == ["next"]
    finally:
        connection.terminate()


@pytest.mark.slow
async def test_a_logical_subscriber_gets_every_row_and_its_node_is_refused() -> None:
    def replica(server: Server) -> Node:
        return Node(store=server.address, secret=secret, split_brain="store", discovery=[])

    secret = os.urandom(32)
    with postgresql_server() as source, postgresql_server() as target:
        source.stop()
        source.command += ["-c", "wal_level=logical"]
        source.start()
        programs = Path(source.command[0]).parent
        wait_until_ready(programs, source.port)
        await fill(source.address)
        schema = f"{programs}/pg_dump -s {source.address} | {programs}/psql {target.address}"
        await asyncio.to_thread(subprocess.run, schema, shell=True, check=True, capture_output=True)
        said(source, "CREATE PUBLICATION everything FOR ALL TABLES")
        said(target, f"CREATE SUBSCRIPTION follows CONNECTION '{source.address}' PUBLICATION everything")
        rows = ROWS.format("").replace("ORDER", "AND ver > 0 ORDER")
        async with replica(source) as production:
            await asyncio.gather(*(production.ref(Account, key).add() for key in range(10)))
            waiting = "SELECT count(*) FROM pg_subscription_rel WHERE srsubstate <> 'r'"
            while said(target, waiting) != "0" or said(target, rows) != said(source, rows):  # noqa: ASYNC110
                await asyncio.sleep(0.2)
            with pytest.raises(ConfigError, match="its store is a copy"):
                await replica(target).start()
            assert len(production.members) == 1


@pytest.mark.slow
async def test_three_releases_change_the_secret_without_a_failed_call(postgresql: Server, admin: Any) -> None:
    def replica() -> Node:
        return Node(store=postgresql.address, secret=secret.render().encode(), split_brain="store", discovery=[])

    secret = first = Secret((new_key(1_700_000_000),))
    old = replica()
    await old.start()
    try:
        for step in range(1, 4):
            secret = changed(secret, 1_700_000_000 + step)
            async with contextlib.AsyncExitStack() as stack:
                stack.push_async_callback(old.leave)
                await (old := replica()).start()
                await old.wait_for_members(2, 60)
                await asyncio.gather(*(old.ref(Account, key).add() for key in range(10)))
        assert first.signing not in secret.keys
        assert old.view.number < 1000, "no replica has had to found a cluster"
    finally:
        await old.leave()
