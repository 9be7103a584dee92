"""PostgreSQL addresses, privileges and poolers."""

from __future__ import annotations

import asyncio
import os
import re
import time
from collections.abc import Iterator
from contextlib import ExitStack

import pytest
from structlog.testing import capture_logs

from ringcast.errors import ConfigError, StoreError
from ringcast.runtime.stores import Claim, Outcome, Reply, Store, Write, commit, store_at, with_items
from tests.postgresql_pair import pgbouncer, said
from tests.servers import NoServer, Server
from tests.unit.runtime.stores.conftest import empty
from tests.unit.runtime.stores.proxy import proxy_before


async def opened(address: str) -> Store:
    store = store_at(address)
    await store.open()
    return store


async def use(store: Store, id: str = "a", times: int = 3) -> None:
    """Exercise every store operation."""
    found = await store.claim(Claim(id, "one", 1, "node"))
    assert found is not None
    now = time.time()
    for number in range(times):
        replies = (Reply(f"k{number}", b"%d" % number, now + 60),)
        keep = 2 if number else None
        await commit(store, Write(id, found.ver + number, os.urandom(16), 1, b"state", 1.0, replies, keep), 5.0)
        assert await store.reply(id, f"k{number}", now) == b"%d" % number
    assert (await store.write(Write(id, found.ver, os.urandom(16), 1, b"stale"))).outcome is Outcome.FENCED
    assert (1.0, id) in await store.due(2.0, None, 1000)
    await store.prune(now)


def folder_of(server: Server) -> str:
    return next(part.partition("=")[2] for part in server.command if part.startswith("unix_socket_directories="))


@pytest.mark.parametrize(
    "address",
    [
        "postgres://ringcast@127.0.0.1:PORT/postgres?sslmode=disable",
        "postgresql://ringcast@127.0.0.1:PORT/postgres?sslmode=allow&channel_binding=disable&gssencmode=prefer",
        "postgresql://ringcast@127.0.0.1:PORT/postgres?sslmode=prefer&channel_binding=prefer&connect_timeout=10",
        "postgresql://ringcast@127.0.0.1:PORT/postgres?keepalives=1&keepalives_idle=30&application_name=shop",
        "postgresql://ringcast@127.0.0.1:PORT/postgres?options=-c%20search_path%3Dpublic%20-c%20work_mem%3D8MB",
        "postgresql://ringcast@127.0.0.1:PORT/postgres?search_path=public&statement_cache_size=0",
        "postgresql://ringcast:p@ss/w?o#r:d@127.0.0.1:PORT/postgres?sslmode=disable",
        "postgresql://ringcast:p%40ss%2Fw%3Fo%23rd@127.0.0.1:PORT/postgres",
        "postgresql://ringcast@127.0.0.1:1,127.0.0.1:PORT/postgres?target_session_attrs=read-write",
        "postgresql://ringcast@127.0.0.1,127.0.0.1/postgres?port=1,PORT&target_session_attrs=primary",
        "postgresql:///postgres?host=127.0.0.1&port=PORT&user=ringcast&password=p/w",
        "postgresql:///postgres?host=FOLDER&port=PORT&user=ringcast",
        "postgresql://ringcast@SOCKET:PORT/postgres",
        "postgresql://ringcast@localhost:PORT/postgres\n",
    ],
)
async def test_addresses_that_psql_takes(postgresql: Server, address: str) -> None:
    folder = folder_of(postgresql)
    for word, value in (("PORT", str(postgresql.port)), ("FOLDER", folder), ("SOCKET", folder.replace("/", "%2F"))):
        address = address.replace(word, value)
    await empty(postgresql.address)
    store = await opened(address)
    await use(store)
    await store.close()


async def test_libpqs_environment_says_what_an_address_leaves_open(
    postgresql: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name, value in {
        "HOST": "127.0.0.1",
        "PORT": str(postgresql.port),
        "USER": "ringcast",
        "DATABASE": "postgres",
    }.items():
        monkeypatch.setenv(f"PG{name}", value)
    store = await opened("postgresql://")
    await use(store)
    await store.close()


@pytest.mark.parametrize(
    ("query", "name"),
    [
        ("target_session_attrs=standby", "target_session_attrs"),
        ("gssencmode=require", "gssencmode"),
        ("sslmode=on", "sslmode"),
        ("connect_timeout=soon", "connect_timeout"),
        ("require_auth=scram-sha-256", "require_auth"),
        ("sslmode=verify-full&sslrootcert=/nowhere/root.crt", "/nowhere/root.crt"),
        ("sslmode=disable&channel_binding=require", "channel_binding"),
        ("sslmod=require", "sslmod"),  # which only the server can tell from a setting
    ],
)
async def test_an_unsupported_parameter_is_named(postgresql: Server, query: str, name: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(name)) as caught:
        await opened(postgresql.address.replace("ringcast@", "ringcast:hidden@") + f"?{query}")
    assert "hidden" not in repr(caught.value)


async def test_a_host_that_does_not_answer_keeps_nobody_from_the_next(postgresql: Server) -> None:
    async def silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read()
        writer.close()

    server = await asyncio.start_server(silent, "127.0.0.1", 0)
    port = server.sockets[0].getsockname()[1]
    hosts = f"127.0.0.1:{port},127.0.0.1:{postgresql.port}"
    store = await opened(f"postgresql://ringcast@{hosts}/postgres?sslmode=disable&connect_timeout=1")
    await use(store)
    await store.close()
    server.close()


async def test_an_address_that_leads_elsewhere_is_followed(postgresql: Server) -> None:
    await empty(postgresql.address)
    async with proxy_before(postgresql.port) as proxy:
        store = await opened(postgresql.address.replace(str(postgresql.port), str(proxy.port)))
        await use(store)
        await proxy.stop()  # all connections, and none is refused
        await use(store)
        await store.close()


@pytest.fixture
def role(postgresql: Server) -> Iterator[str]:
    """The address of a role that may create nothing."""
    said(postgresql, "CREATE ROLE app LOGIN")
    yield postgresql.address.replace("ringcast@", "app:hidden@")
    said(postgresql, "DROP OWNED BY app")
    said(postgresql, "DROP ROLE app")


async def test_the_statements_for_an_administrator_are_all_that_is_needed(postgresql: Server, role: str) -> None:
    await empty(postgresql.address)
    with pytest.raises(StoreError, match="the role app cannot make them") as caught:
        await opened(role)
    assert "hidden" not in str(caught.value)
    _, _, statements = str(caught.value.args[0]).partition("in the database:\n")
    for statement in filter(str.strip, statements.split(";")):
        said(postgresql, statement)
    store = await opened(role)
    await use(store)
    await store.close()


async def test_rights_that_are_missing_are_named_when_the_store_is_opened(postgresql: Server, role: str) -> None:
    await (await opened(postgresql.address)).close()
    said(postgresql, "GRANT USAGE ON SCHEMA ringcast TO app")
    said(postgresql, "GRANT SELECT, INSERT ON ringcast_state, ringcast_reply, ringcast_store TO app")
    with pytest.raises(
        StoreError, match=r"may not UPDATE ON \S*ringcast_state, UPDATE ON \S*ringcast_reply, DELETE ON"
    ) as caught:
        await opened(role)
    said(postgresql, str(caught.value.args[0]).rpartition("\n")[2])
    store = await opened(role)
    await use(store)
    await store.close()


async def test_tables_are_made_and_found_in_the_roles_own_schema(postgresql: Server, role: str) -> None:
    await (await opened(postgresql.address)).close()
    said(postgresql, "CREATE SCHEMA shop AUTHORIZATION app")
    said(postgresql, "ALTER ROLE app SET search_path = shop")
    await (await opened(f"{role}?schema=shop")).close()
    store = await opened(role)
    await use(store)
    await store.close()
    assert said(postgresql, "SELECT count(*) FROM shop.ringcast_state") == "1"


@pytest.mark.parametrize(
    ("command", "undo", "name"),
    [
        ("ALTER SYSTEM SET fsync = off", "ALTER SYSTEM RESET fsync", "fsync"),
        ("ALTER SYSTEM SET full_page_writes = off", "ALTER SYSTEM RESET full_page_writes", "full_page_writes"),
        (
            "ALTER SYSTEM SET synchronous_standby_names = 'nobody'",
            "ALTER SYSTEM RESET synchronous_standby_names",
            "synchronous_standby_names",
        ),
        ("ALTER TABLE ringcast_reply SET UNLOGGED", "ALTER TABLE ringcast_reply SET LOGGED", "UNLOGGED"),
    ],
)
async def test_an_unsafe_durability_setting_is_reported_at_the_start(
    postgresql: Server, command: str, undo: str, name: str
) -> None:
    await (await opened(postgresql.address)).close()
    said(postgresql, command)
    try:
        said(postgresql, "SELECT pg_reload_conf()")
        while True:
            with capture_logs() as logs:
                await (await opened(postgresql.address)).close()
            if logs:  # the server reads its settings a little later
                break
    finally:
        said(postgresql, undo)
        said(postgresql, "SELECT pg_reload_conf()")
    assert [name in log["event"] for log in logs] == [True]


@pytest.mark.slow
@pytest.mark.parametrize(("mode", "level"), [("session", "read committed"), ("transaction", "serializable")])
async def test_through_pgbouncer(postgresql: Server, mode: str, level: str) -> None:
    """The nodes need more connections than the pooler has."""
    await empty(postgresql.address)
    with ExitStack() as stack:
        try:
            bouncer = stack.enter_context(pgbouncer(postgresql, mode, install=True))
        except NoServer as error:
            pytest.skip(str(error))
        said(postgresql, f"ALTER DATABASE postgres SET default_transaction_isolation = '{level}'")
        stack.callback(said, postgresql, "ALTER DATABASE postgres RESET ALL")
        stores = [await opened(bouncer.address) for _ in range(3)]
        await asyncio.gather(*(use(stores[number % 3], f"r{number}", 10) for number in range(30)))
        for store in stores:
            await store.close()
        with pytest.raises(ConfigError, match="options"):
            await opened(f"{bouncer.address}?options=-csearch_path%3Dpublic")


async def test_a_role_that_may_not_create_tables_needs_an_administrator_only_for_items(postgresql: Server) -> None:
    await empty(postgresql.address)
    await (await opened(postgresql.address)).close()
    said(postgresql, "DROP TABLE ringcast_item")
    said(postgresql, "CREATE ROLE upgraded LOGIN")
    said(postgresql, "GRANT USAGE ON SCHEMA ringcast TO upgraded")
    said(postgresql, "GRANT ALL ON ringcast_state, ringcast_reply, ringcast_store TO upgraded")
    store = with_items(await opened(postgresql.address.replace("ringcast@", "upgraded@")))
    await use(store)
    await store.claim(Claim("b", "one", 1, "node"))
    write = Write("b", 1, os.urandom(16), 1, None, items=(("key", b"value"),))
    with pytest.raises(StoreError, match="the role upgraded may not create or use") as caught:
        await store.write(write)
    said(postgresql, caught.value.args[0].partition("run:")[2])
    await commit(store, write, 5.0)
    assert await store.items("b", None, 2) == [("key", b"value")]
    await store.close()
