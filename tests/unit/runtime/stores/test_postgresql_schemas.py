"""Where a store is made in a database, which one an address finds, and when a node refuses to guess."""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import subprocess
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import asyncpg
import pytest
import pytest_asyncio

from ringcast import ConfigError, DurableActor, Node, StoreError, handler, init_store
from ringcast.testing import wait_for_sent_work
from tests.servers import Server
from tests.unit.runtime.cli.beside_nodes import invoke

DRIVER = cast("Any", asyncpg)  # untyped
SEND = """SELECT ringcast_send('schemas.Till', 'ann', 'add', '{"cents": 5}')"""
_numbers = itertools.count()


class Till(DurableActor[int], name="schemas.Till", sql_view="tills"):
    @handler(from_sql=True)
    async def add(self, cents: int) -> int:
        self.state += cents
        return self.state


@dataclass
class Shop:
    """A database, with a connection of the ordinary role that owns it."""

    address: str
    sql: Any

    async def schemas(self) -> list[str]:
        query = "SELECT DISTINCT schemaname FROM pg_tables WHERE tablename ~ '^ringcast_' ORDER BY 1"
        return [name for (name,) in await self.sql.fetch(query)]


@pytest_asyncio.fixture
async def shop(postgresql: Server) -> AsyncIterator[Shop]:
    name = f"shop_{next(_numbers)}"
    server = await DRIVER.connect(postgresql.address)
    await server.execute(f"CREATE ROLE {name} LOGIN; CREATE ROLE {name}_guest LOGIN")
    await server.execute(f"CREATE DATABASE {name} OWNER {name}")
    address = f"postgresql://{name}@127.0.0.1:{postgresql.port}/{name}"
    connection = await DRIVER.connect(address)
    yield Shop(address, connection)
    await connection.close()
    await server.execute(f"DROP DATABASE {name} WITH (FORCE)")
    await server.execute(f"DROP ROLE {name}, {name}_guest")
    await server.close()


def new_node(address: str | None = None) -> Node:
    return Node(store=address, discovery=[], hosts=[__name__])


async def add(address: str, cents: int) -> int:
    async with new_node(address) as node:
        return await node.ref(Till, "ann").add(cents)


async def test_a_new_store_is_off_the_search_path_and_its_function_and_views_are_on_it(shop: Shop) -> None:
    async with new_node(shop.address) as node:
        await shop.sql.execute(SEND)
        await wait_for_sent_work(node)
    assert await shop.sql.fetchval("SELECT state FROM tills") == "5"
    assert await shop.schemas() == ["ringcast"]
    assert await add(f"{shop.address}?schema=ringcast", 1) == 6


async def test_nodes_that_start_together_make_one_store(shop: Shop) -> None:
    assert sorted(await asyncio.gather(*(asyncio.to_thread(init_store, shop.address) for _ in range(3))))[-1]
    assert await shop.schemas() == ["ringcast"]


@pytest.mark.parametrize("query", ["schema=public", "search_path=public"])
async def test_a_store_on_the_search_path_stays_there(shop: Shop, query: str) -> None:
    await add(f"{shop.address}?{query}", 700)
    assert await add(shop.address, 1) == 701
    assert await shop.schemas() == ["public"]


@pytest.mark.parametrize(
    ("before", "after", "schema"),
    [("?schema=public", "?schema=ringcast", "public"), ("?schema=one", "", "one"), ("", "?schema=public", "ringcast")],
)
async def test_only_init_makes_a_second_store(shop: Shop, before: str, after: str, schema: str) -> None:
    await add(shop.address + before, 700)
    with pytest.raises(ConfigError, match=f"put schema={schema} into the address.*ringcast store init"):
        await add(shop.address + after, 1)
    assert await shop.schemas() == [schema]

    assert await asyncio.to_thread(init_store, shop.address + after)
    [other] = set(await shop.schemas()) - {schema}
    assert await add(f"{shop.address}?schema={other}", 1) == 1
    assert await add(f"{shop.address}?schema={schema}", 1) == 701


async def test_an_address_must_choose_between_two_stores_but_a_running_node_goes_on(shop: Shop) -> None:
    async with new_node(shop.address) as node:
        await asyncio.to_thread(init_store, f"{shop.address}?schema=public")
        assert await asyncio.gather(*(node.ref(Till, key).add(1) for key in range(20))) == [1] * 20
    with pytest.raises(ConfigError, match="Add schema=public or schema=ringcast"):
        await add(shop.address, 1)
    checked = await invoke("check", f"--node={__name__}:new_node", RINGCAST_STORE=shop.address)
    assert (checked.exit_code, "schema=public or" in checked.error) == (2, True)


async def test_a_role_that_may_not_create_schemas_is_asked_for_one(shop: Shop) -> None:
    guest = shop.address.replace("@", "_guest@")
    await shop.sql.execute("GRANT CREATE ON SCHEMA public TO PUBLIC")
    with pytest.raises(StoreError, match="add schema=public to the address"):
        await add(guest, 1)
    assert await add(f"{guest}?schema=public", 1) == 1


async def test_a_further_role_is_told_how_to_reach_the_store(shop: Shop) -> None:
    await add(shop.address, 700)
    guest = shop.address.replace("@", "_guest@")
    with pytest.raises(StoreError, match="may not use the schema") as caught:
        await add(guest, 1)
    await shop.sql.execute(caught.value.args[0].partition("run:\n")[2])
    assert await add(guest, 1) == 701


async def test_a_role_with_the_schemas_name_keeps_finding_its_own_tables(shop: Shop, postgresql: Server) -> None:
    address = postgresql.address.removesuffix("postgres") + shop.address.rpartition("/")[2]
    connection = await DRIVER.connect(address)
    await connection.execute("CREATE TABLE orders AS SELECT 1 AS id")
    await add(address, 1)
    await connection.execute("CREATE TABLE IF NOT EXISTS orders (id integer)")
    assert await connection.fetchval("SELECT id FROM orders") == 1
    await connection.close()


async def test_the_check_names_a_function_that_is_granted_to_public(shop: Shop) -> None:
    await add(shop.address, 1)
    words = "check", f"--node={__name__}:new_node", "--json"
    assert (await invoke(*words, RINGCAST_STORE=shop.address)).exit_code == 0
    await shop.sql.execute("GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA public TO PUBLIC")
    [finding] = json.loads((await invoke(*words, RINGCAST_STORE=shop.address)).stdout)["findings"]
    assert (finding["kind"], "GRANT EXECUTE" in finding["cause"]) == ("store", True)


@pytest.mark.slow
async def test_alembic_leaves_a_new_store_alone(shop: Shop) -> None:
    from alembic.autogenerate import compare_metadata
    from alembic.migration import MigrationContext
    from sqlalchemy import MetaData, NullPool, create_engine

    await add(shop.address, 1)
    engine = create_engine(shop.address.replace("postgresql:", "postgresql+psycopg:"), poolclass=NullPool)
    with engine.connect() as connection:
        assert compare_metadata(MigrationContext.configure(connection), MetaData()) == []


ROLLED_BACK = """
import asyncio, sys
import asyncpg
from ringcast import DurableActor, Node, handler, stored_list, using
from ringcast.testing import wait_for_sent_work

class Till(DurableActor[int], name="schemas.Till", sql_view="tills"):
    lines = stored_list(int)

    @handler(from_sql=True)
    async def add(self, cents: int) -> int:
        self.state += cents
        await self.lines.append(cents)
        await self.lines.trim(1)
        return self.state

async def main(address, send):
    async with Node(store=address, discovery=[]) as node:
        connection = await asyncpg.connect(address)
        await connection.execute(send)
        await node.send(connection, node.ref(Till, "ann").add, 5)
        await connection.close()
        await wait_for_sent_work(node)
        for _ in range(2):
            total = await using(node.ref(Till, "ann"), idempotency_key="once").add(10)
        print(total)

asyncio.run(main(*sys.argv[1:]))
"""


@pytest.mark.slow
@pytest.mark.parametrize("query", ["", "?schema=ringcast"])
async def test_the_release_before_continues_on_a_new_store(shop: Shop, tmp_path: Path, query: str) -> None:
    from tests.released.check import RELEASES, extract

    await add(shop.address, 700)
    source = await asyncio.to_thread(extract, RELEASES[-1], tmp_path / "release")
    program = ROLLED_BACK.replace("connect(address)", "connect(address.partition('?')[0])")
    (tmp_path / "till.py").write_text(program)
    command = [sys.executable, "till.py", shop.address + query, SEND]
    variables = os.environ | {"PYTHONPATH": str(source)}
    output = await asyncio.to_thread(subprocess.check_output, command, cwd=tmp_path, env=variables, timeout=120)
    assert int(output) == 720
    assert await shop.sql.fetchval("SELECT state FROM tills") == "720"
    assert await shop.schemas() == ["ringcast"]
    assert await add(shop.address, 1) == 721
