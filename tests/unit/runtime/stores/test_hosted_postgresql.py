"""The PostgreSQL store as a guest: a host's default privileges, row-level security, limits and addresses."""

from __future__ import annotations

import itertools
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import asyncpg
import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from ringcast import ConfigError, Node, StoreError
from ringcast.runtime.stores import Claim, Store, Write, commit, store_at, with_items
from ringcast.runtime.stores.backup_file import BackupSource, BackupTarget
from ringcast.runtime.stores.postgresql.address import PostgreSQLAddress
from ringcast.runtime.stores.postgresql.transfer import PostgreSQLTransfer
from ringcast.runtime.stores.transfer import transfer
from tests.postgresql_pair import pgbouncer, postgresql_pair
from tests.servers import Server
from tests.unit.runtime.stores.conftest import empty
from tests.unit.runtime.stores.test_postgresql_places import opened, use

DRIVER = cast("Any", asyncpg)  # untyped
TABLES = "ringcast_state", "ringcast_reply", "ringcast_store", "ringcast_item"
ROLES = "tenant", "nightly", "anon", "authenticated"
LIMITS = "^(statement|lock|transaction|idle_.*session)_timeout$"
_numbers = itertools.count()


@dataclass
class Host:
    """A database in which the role ``tenant`` may create tables and schemas."""

    name: str
    admin: Any
    address: str

    def of(self, role: str = "tenant") -> str:
        return self.address.replace("ringcast@", f"{role}@")


@pytest_asyncio.fixture
async def host(postgresql: Server) -> AsyncIterator[Host]:
    name, server = f"hosted_{next(_numbers)}", await DRIVER.connect(postgresql.address)
    await server.execute("".join(f"CREATE ROLE {role} LOGIN;" for role in ROLES))
    await server.execute(f"CREATE DATABASE {name} OWNER tenant")
    await server.execute(f"ALTER DATABASE {name} SET search_path = ringcast, public")
    address = postgresql.address.removesuffix("postgres") + name
    admin = await DRIVER.connect(address)
    await admin.execute("CREATE SCHEMA ringcast AUTHORIZATION tenant; GRANT USAGE ON SCHEMA ringcast TO PUBLIC")
    yield Host(name, admin, address)
    await admin.close()
    await server.execute(f"DROP DATABASE {name} WITH (FORCE)")
    await server.execute(f"DROP ROLE {', '.join(ROLES)}")
    await server.close()


async def save_item(store: Store) -> None:
    found = await store.claim(Claim("items", "one", 1, "node"))
    assert found is not None
    await commit(store, Write("items", found.ver, os.urandom(16), 1, b"head", items=(("key", b"value"),)), 5.0)
    assert await with_items(store).items("items", None, 2) == [("key", b"value")]


async def fill(address: str) -> list[str]:
    """Use all four tables, and return the warnings."""
    with capture_logs() as logs:
        store = await opened(address)
        try:
            await use(store)
            await save_item(store)
        finally:
            await store.close()
    return [log["event"] for log in logs]


def quietly(step: str, tally: object) -> None:
    """Show no progress."""


async def back_up(address: str, file: Path) -> int:
    """Return the number of rows in the backup."""
    copied, _ = await transfer(PostgreSQLTransfer(address), BackupTarget(file, overwrite=True), quietly)
    return copied.counts["rows"]


# ---- who else may use the tables -----------------------------------------------------------------------


async def test_new_tables_are_closed_to_visitors_and_stay_open_to_other_roles(host: Host) -> None:
    await host.admin.execute(
        "ALTER DEFAULT PRIVILEGES FOR ROLE tenant GRANT ALL ON TABLES TO anon, authenticated, nightly"
    )
    warnings = await fill(host.of())
    assert ["let nightly use the new" in warning for warning in warnings] == [True]
    for role, table in itertools.product(("anon", "authenticated"), TABLES):
        assert not await host.admin.fetchval("SELECT has_table_privilege($1, $2, 'SELECT, UPDATE')", role, table)
    assert await fill(host.of("nightly")) == []


@pytest.mark.parametrize("role", ["anon", "public"])
async def test_tables_that_visitors_can_use_already_are_reported_with_the_remedy(host: Host, role: str) -> None:
    await fill(host.of())
    await host.admin.execute(f"GRANT SELECT ON ringcast_state, ringcast_item TO {role}")
    [warning] = await fill(host.of())
    assert "ringcast_item, ringcast_state can be read or changed by " in warning
    await host.admin.execute(warning.rpartition("run: ")[2])
    assert await fill(host.of()) == []


async def test_the_owner_works_behind_row_level_security_without_a_warning(host: Host) -> None:
    await fill(host.of())
    for table in TABLES:
        await host.admin.execute(f"GRANT ALL ON {table} TO anon; ALTER TABLE {table} ENABLE ROW LEVEL SECURITY")
    assert await fill(host.of()) == []


# ---- hidden rows ---------------------------------------------------------------------------------------


async def secure(host: Host, table: str) -> None:
    await fill(host.of())
    await host.admin.execute(f"GRANT ALL ON {', '.join(TABLES)} TO nightly")
    await host.admin.execute(f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY")


@pytest.mark.parametrize("table", TABLES)
async def test_hidden_rows_fail_a_backup_until_a_policy_shows_them(host: Host, table: str, tmp_path: Path) -> None:
    await secure(host, table)
    with pytest.raises(
        StoreError, match=f"row-level security hides the rows of {table} from the role nightly"
    ) as caught:
        await back_up(host.of("nightly"), tmp_path / "backup")
    assert os.listdir(tmp_path) == []
    await host.admin.execute(caught.value.args[0].rpartition("run: ")[2])
    assert await back_up(host.of("nightly"), tmp_path / "backup") == 2
    assert await fill(host.of("nightly")) == []


@pytest.mark.parametrize(
    "policies",
    [
        "CREATE POLICY one ON ringcast_state USING (ver > 0)",
        "CREATE POLICY one ON ringcast_state USING (true); "
        "CREATE POLICY two ON ringcast_state AS RESTRICTIVE USING (ver > 0)",
    ],
)
async def test_a_policy_with_a_condition_must_be_vouched_for(host: Host, policies: str, tmp_path: Path) -> None:
    await secure(host, "ringcast_state")
    await host.admin.execute(policies)
    with pytest.raises(StoreError, match=r"may hide rows .* add \?row_security=on"):
        await back_up(host.of("nightly"), tmp_path / "backup")
    assert await back_up(host.of("nightly") + "?row_security=on", tmp_path / "backup") == 2
    [warning] = await fill(host.of("nightly"))
    assert "may hide rows of ringcast_state" in warning


@pytest.mark.parametrize("table", ["ringcast_state", "ringcast_store"])
async def test_a_node_that_is_shut_out_says_so(host: Host, table: str) -> None:
    await secure(host, table)
    with pytest.raises(StoreError, match=f"store is closed to it: .*row-level security hides the rows of {table}"):
        await Node(discovery=[], store=host.of("nightly")).start()


async def test_hidden_items_are_not_taken_for_none(host: Host) -> None:
    await secure(host, "ringcast_item")
    store = await opened(host.of("nightly"))
    with pytest.raises(StoreError, match="row-level security hides the rows of ringcast_item"):
        await with_items(store).items("items", None, 2)
    await store.close()


@pytest.mark.parametrize("table", ["ringcast_state", "ringcast_store"])
async def test_rows_that_are_hidden_while_a_node_runs_are_not_taken_for_lost(host: Host, table: str) -> None:
    store = await opened(host.of())
    await store.claim(Claim("a", "one", 1, "node"))
    write = Write("a", 1, os.urandom(16), 1, b"state")
    await host.admin.execute(f"ALTER TABLE {table} ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    with pytest.raises(StoreError, match="row-level security hides"):
        await store.write(write)
    await host.admin.execute(f"ALTER TABLE {table} NO FORCE ROW LEVEL SECURITY")
    await commit(store, write, 5.0)
    await store.close()


# ---- a source that is only read ------------------------------------------------------------------------


async def test_a_read_only_database_is_backed_up_and_not_restored_into(host: Host, tmp_path: Path) -> None:
    await fill(host.of())
    await host.admin.execute(f"ALTER DATABASE {host.name} SET default_transaction_read_only = on")
    assert await back_up(host.of(), tmp_path / "backup") == 2
    with pytest.raises(StoreError, match="takes no writes"):
        await transfer(BackupSource(tmp_path / "backup"), PostgreSQLTransfer(host.of()), quietly)


async def test_a_backup_lifts_the_time_limits_of_its_role(host: Host) -> None:
    await fill(host.of())
    limits = [name for (name,) in await host.admin.fetch("SELECT name FROM pg_settings WHERE name ~ $1", LIMITS)]
    await host.admin.execute("".join(f"ALTER ROLE tenant SET {name} = '9s';" for name in limits))
    source = PostgreSQLTransfer(host.of())
    await source.open()
    async for _ in source.read():
        assert [await source._connection.fetchval(f"SHOW {name}") for name in limits] == ["0"] * len(limits)
    await source.aclose()


@pytest.mark.slow
async def test_a_standby_is_backed_up(tmp_path: Path) -> None:
    with postgresql_pair(install=True) as pair:
        await fill(pair.primary.address)
        admin = await DRIVER.connect(pair.primary.address + "?synchronous_commit=remote_apply")
        await admin.execute("UPDATE ringcast_store SET id = id")  # returns when the standby has applied everything
        await admin.close()
        assert await back_up(pair.standby.address, tmp_path / "backup") == 2


async def test_an_encoding_that_refuses_keys_is_reported(host: Host) -> None:
    await host.admin.execute(f"CREATE DATABASE {host.name}_latin ENCODING LATIN1 LOCALE 'C' TEMPLATE template0")
    [warning] = await fill(f"{host.address}_latin")
    assert "encoding is LATIN1" in warning


# ---- addresses -----------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "address",
    [
        "postgresql+asyncpg://PLACE?ssl=prefer&prepared_statement_cache_size=0",
        "postgresql+psycopg2://PLACE?ssl=false",
        "postgres://PLACE?supa=base-pooler.x&pgbouncer=true&workaround=supabase-pooler.vercel",
        "postgresql://PLACE?schema=public&connection_limit=1&pool_timeout=0&socket_timeout=5&pool=true",
        "postgresql://PLACE?currentSchema=public&prepareThreshold=0&uselibpqcompat=true",
        "dbname=postgres host=127.0.0.1 port = PORT user=ringcast password='a b\\'@:/' sslmode=disable\n",
    ],
)
async def test_addresses_that_hosts_hand_out(postgresql: Server, address: str, tmp_path: Path) -> None:
    address = address.replace("PLACE", postgresql.address.partition("//")[2]).replace("PORT", str(postgresql.port))
    await empty(postgresql.address)
    await fill(address)
    assert await back_up(address, tmp_path / "backup") >= 2
    await empty(postgresql.address)


def test_keywords_keep_their_quoted_values() -> None:
    driver = PostgreSQLAddress(r"host=db dbname=shop user=ann@db password='a b\'\\&%41'").driver
    assert (driver["user"], driver["password"], driver["database"]) == ("ann@db", "a b'\\&%41", "shop")


@pytest.mark.parametrize("options", ["endpoint%3Dep-calm-1", "endpoint=ep-calm-1"])
def test_the_endpoint_of_neon_goes_to_its_proxy(options: str) -> None:
    assert PostgreSQLAddress(f"postgresql://db/shop?options={options}").settings == {"options": "endpoint=ep-calm-1"}


@pytest.mark.parametrize("query", ["ssl=require", "ssl=True", "ssl=1", "sslmode=no-verify", "sslaccept=strict"])
async def test_an_address_that_asks_for_tls_never_goes_without(postgresql: Server, query: str) -> None:
    with pytest.raises(StoreError, match="SSL"):
        await opened(f"{postgresql.address}?{query}")


@pytest.mark.parametrize("schema", ["a%22b", "a%27b", "a,b", "a" * 64])
def test_a_schema_is_one_plain_name(schema: str) -> None:
    with pytest.raises(ConfigError, match="schema"):
        store_at(f"postgresql://db/shop?schema={schema}")


@pytest.mark.parametrize("schema", ["My-App", "ringcast_state"])
async def test_a_schema_is_made_and_holds_a_store_of_its_own(host: Host, schema: str, tmp_path: Path) -> None:
    await fill(host.of())
    address = f"{host.of()}?schema={schema}"
    await transfer(PostgreSQLTransfer(host.of()), PostgreSQLTransfer(address), quietly)
    await host.admin.execute(f"DROP TABLE {', '.join(TABLES)}")
    assert await back_up(address, tmp_path / "backup") == 2
    assert await fill(address) == []
    schemas = await host.admin.fetch("SELECT schemaname FROM pg_tables WHERE tablename ~ 'ringcast'")
    assert [name for (name,) in schemas] == [schema] * 4


async def test_the_statements_for_an_administrator_make_the_schema(host: Host) -> None:
    address = f"{host.of('nightly')}?schema=private"
    with pytest.raises(StoreError, match="cannot make them") as caught:
        await opened(address)
    await host.admin.execute(caught.value.args[0].partition("in the database:")[2])
    store = await opened(address)
    await use(store)
    await store.close()


@pytest.mark.slow
async def test_a_schema_holds_behind_a_pooler(postgresql: Server, host: Host) -> None:
    with pgbouncer(postgresql, "transaction", install=True) as bouncer:
        await fill(bouncer.address.removesuffix("postgres") + f"{host.name}?pgbouncer=true&schema=private")
    assert await host.admin.fetchval("SELECT count(*) FROM private.ringcast_item") == 1
    assert await host.admin.fetchval("SELECT to_regclass('public.ringcast_state')") is None
