"""PostgreSQL compresses what a store writes with lz4, unless it cannot, has a standby, or a method is chosen."""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Sequence
from typing import Any, cast

import asyncpg
import pytest
import pytest_asyncio

from ringcast.runtime.stores.postgresql.store import PostgreSQLStore
from ringcast.stores import Claim, Reply, Write, commit, store_at
from tests.postgresql_pair import pgbouncer, postgresql_pair
from tests.servers import Server
from tests.unit.runtime.stores.conftest import empty
from tests.unit.runtime.stores.proxy import proxy_before

LARGE = b"a text that repeats " * 1000

_METHODS = """SELECT pg_column_compression(payload) FROM ringcast_state
    UNION SELECT pg_column_compression(reply) FROM ringcast_reply
    UNION SELECT pg_column_compression(value) FROM ringcast_item"""


@pytest_asyncio.fixture
async def admin(postgresql: Server) -> AsyncIterator[Any]:
    """A connection to an empty database, which afterwards undoes what a test has set."""
    await empty(postgresql.address)
    connection: Any = await cast("Any", asyncpg).connect(postgresql.address)
    if not await connection.fetchval("SELECT bool_or('lz4' = ANY (enumvals)) FROM pg_settings"):
        await connection.close()
        pytest.skip("this server has no lz4")
    yield connection
    await connection.execute("ALTER ROLE ringcast RESET ALL; GRANT SELECT ON pg_settings TO PUBLIC")
    await connection.close()


async def methods_of_writes(address: str, admin: Any, first_ids: str = "a") -> set[str]:
    """Write the rows `first_ids` at once, then the others, and return the methods that compress their values."""
    store = store_at(address)
    await store.open()
    writes: list[Write] = []
    for id in "abcd":
        claimed = await store.claim(Claim(id, "one", 1, "node"))
        assert claimed is not None
        replies = (Reply("key", LARGE, 1e12),)
        writes.append(Write(id, claimed.ver, os.urandom(16), 1, LARGE, None, replies, items=(("key", LARGE),)))
    await asyncio.gather(*(commit(store, write, 10) for write in writes if write.id in first_ids))
    await asyncio.gather(*(commit(store, write, 10) for write in writes if write.id not in first_ids))
    await store.close()
    return {row[0] for row in await admin.fetch(_METHODS)}


async def test_existing_tables_get_lz4_while_another_transaction_uses_them(postgresql: Server, admin: Any) -> None:
    assert await methods_of_writes(f"{postgresql.address}?default_toast_compression=pglz", admin) == {"pglz"}
    async with admin.transaction():
        await admin.execute("LOCK ringcast_state, ringcast_reply, ringcast_item IN ROW EXCLUSIVE MODE")
        assert await methods_of_writes(postgresql.address, admin) == {"lz4"}


async def test_a_method_that_is_set_for_the_role_stays(postgresql: Server, admin: Any) -> None:
    await admin.execute("ALTER ROLE ringcast SET default_toast_compression = pglz")
    assert await methods_of_writes(postgresql.address, admin) == {"pglz"}


async def test_beside_a_standby_lz4_must_be_chosen(postgresql: Server, admin: Any) -> None:
    await admin.execute("SELECT pg_create_physical_replication_slot('standby', temporary => true)")
    assert await methods_of_writes(postgresql.address, admin) == {"pglz"}
    await admin.execute("ALTER ROLE ringcast SET default_toast_compression = lz4")
    assert await methods_of_writes(postgresql.address, admin) == {"lz4"}


@pytest.mark.slow
async def test_a_standby_without_a_slot_is_noticed_by_any_role() -> None:
    with postgresql_pair() as pair:
        admin: Any = await cast("Any", asyncpg).connect(pair.primary.address)
        await admin.execute("CREATE ROLE guest LOGIN; GRANT CREATE ON DATABASE postgres TO guest")
        await admin.execute("ALTER SYSTEM SET synchronous_standby_names = ''")
        await admin.execute("SELECT pg_reload_conf()")
        assert await methods_of_writes(pair.primary.address.replace("ringcast@", "guest@"), admin) == {"pglz"}
        await admin.close()


async def test_a_server_without_the_setting_is_not_asked_for_it(postgresql: Server, admin: Any) -> None:
    async with proxy_before(postgresql.port) as proxy:
        proxy.change = b"default_toast_compression", b"no_such_toast_compression"
        address = postgresql.address.replace(f":{postgresql.port}", f":{proxy.port}")
        assert await methods_of_writes(address, admin) == {"pglz"}


# The question with which a store opens has neither text, so the server seems to change after that.
REFUSALS = {
    "built without lz4": (b"'lz4', true", b"'lz5', true"),
    "before version 14": (b"set_config('default_toast", b"set_config('no_such_toast"),
}


@pytest.mark.parametrize("refusal", REFUSALS)
@pytest.mark.parametrize("first_ids", ["a", "abcd"], ids=["one write", "a group"])
async def test_writes_go_on_when_the_server_no_longer_has_lz4(
    postgresql: Server, admin: Any, refusal: str, first_ids: str
) -> None:
    async with proxy_before(postgresql.port) as proxy:
        proxy.change = REFUSALS[refusal]
        address = postgresql.address.replace(f":{postgresql.port}", f":{proxy.port}")
        assert await methods_of_writes(address, admin, first_ids) == {"pglz"}


class Transaction:
    """An application's transaction, in which SQLAlchemy runs a store's statements."""

    idle_seconds = 10.0

    def __init__(self, connection: Any) -> None:
        self._connection = connection

    async def fetch_value(self, statement: str, parameters: Sequence[Any]) -> Any:
        return (await self._connection.exec_driver_sql(statement, tuple(parameters))).scalar()

    async def commit_transaction(self) -> None:
        await self._connection.commit()


@pytest.mark.slow
async def test_only_one_transaction_fails_when_the_server_no_longer_has_lz4(postgresql: Server, admin: Any) -> None:
    # Only the extra `dev` has SQLAlchemy, and the quick tests of this file must load without it.
    from sqlalchemy.exc import DBAPIError
    from sqlalchemy.ext.asyncio import create_async_engine

    store = PostgreSQLStore(postgresql.address)
    await store.open()
    await store.prepare_transactions()
    claimed = await store.claim(Claim("a", "one", 1, "node"))
    assert claimed is not None
    write = Write("a", claimed.ver, os.urandom(16), 1, LARGE)
    async with proxy_before(postgresql.port) as proxy:
        proxy.change = REFUSALS["built without lz4"]
        address = postgresql.address.replace(f":{postgresql.port}", f":{proxy.port}")
        engine = create_async_engine(address.replace("postgresql:", "postgresql+asyncpg:"))
        async with engine.connect() as connection:
            with pytest.raises(DBAPIError, match="lz5"):
                await store.write_and_commit(write, Transaction(connection))
        async with engine.connect() as connection:
            assert await store.write_and_commit(write, Transaction(connection))
        await engine.dispose()
    await store.close()
    assert await admin.fetchval("SELECT pg_column_compression(payload) FROM ringcast_state WHERE id = 'a'") == "pglz"


@pytest.mark.parametrize(("sees_settings", "method"), [(True, "lz4"), (False, "pglz")])
async def test_a_role_that_does_not_own_the_tables_writes(
    postgresql: Server, admin: Any, sees_settings: bool, method: str
) -> None:
    await methods_of_writes(f"{postgresql.address}?default_toast_compression=pglz", admin)
    role = f"guest_{method}"
    await admin.execute(f"CREATE ROLE {role} LOGIN; GRANT USAGE ON SCHEMA ringcast TO {role}")
    await admin.execute(f"GRANT ALL ON ALL TABLES IN SCHEMA ringcast TO {role}")
    if not sees_settings:
        await admin.execute("REVOKE SELECT ON pg_settings FROM PUBLIC")
    try:
        assert await methods_of_writes(postgresql.address.replace("ringcast@", f"{role}@"), admin) == {method}
    finally:
        await admin.execute(f"DROP OWNED BY {role}; DROP ROLE {role}")


@pytest.mark.slow
async def test_lz4_passes_a_pooler_and_leaves_its_other_clients_alone(postgresql: Server, admin: Any) -> None:
    with pgbouncer(postgresql, "transaction") as pooler:
        assert await methods_of_writes(pooler.address, admin) == {"lz4"}
        other: Any = await cast("Any", asyncpg).connect(pooler.address, statement_cache_size=0)
        async with other.transaction():
            assert await other.fetchval("SHOW default_toast_compression") == "pglz"
        await other.close()
