"""`follow` on each real store, between two nodes, and `set` from the wrong thread."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import asyncpg
import pytest

from ringcast import DurableActor, Node, Seeds, handler, stored_list
from ringcast.stores import MemoryStore
from tests.servers import postgresql_server, redis_server
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

pools: list[Any] = []


class Journal(DurableActor[str], name="rooms.Journal"):
    entries = stored_list(int, followed=True)

    @handler(shares_commit=True)
    async def add(self, number: int) -> None:
        self.state = "a state that is longer than the start of a row " * 100
        await self.entries.append(number)

    async def add_with_row(self, number: int) -> None:
        connection: Any = await self.context.transaction(pools[0])
        await connection.execute("INSERT INTO entries VALUES ($1)", number)
        await self.entries.append(number)


@pytest.fixture
def address(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Any]:
    if request.param == "memory":
        yield MemoryStore()
    elif request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/state.db"
    else:
        with postgresql_server() if request.param == "postgresql" else redis_server() as server:
            yield server.address


@pytest.mark.parametrize("address", ["memory", "sqlite", "postgresql", "redis"], indirect=True)
async def test_a_list_is_followed_until_it_is_erased(address: Any) -> None:
    options: dict[str, Any] = {"cluster": new_cluster(), "listen": "127.0.0.1:0", "store": address}
    async with (
        Node(discovery=[], hosts=[__name__], **options) as host,
        Node(discovery=[Seeds([host.address])], hosts=[], **options) as web,
        asyncio.timeout(100),
    ):
        journal = web.ref(Journal, 1)
        async with web.follow(journal, Journal.entries) as live, web.follow(journal, Journal.entries) as slow:
            await asyncio.gather(*map(journal.add, range(600)))
            assert [await anext(live) for _ in range(600)] == list(range(600))
            assert [await anext(slow) for _ in range(500)] == list(range(500))
            async with host.follow(host.ref(Journal, 1), Journal.entries, after=slow.position) as resumed:
                assert await anext(resumed) == 500

            await web.erase(journal)
            await journal.add(-1)
            assert await anext(live) == -1
            assert (await anext(slow), slow.missed) == (-1, 100)


@pytest.mark.parametrize("address", ["postgresql"], indirect=True)
async def test_items_commit_with_the_applications_rows(address: str) -> None:
    driver: Any = asyncpg
    node = Node(cluster=new_cluster(), listen="127.0.0.1:0", discovery=[], store=address)
    async with driver.create_pool(address, min_size=1) as pool, node, asyncio.timeout(100):
        pools[:] = [pool]
        await pool.execute("CREATE TABLE entries (number int UNIQUE DEFERRABLE INITIALLY DEFERRED)")
        journal = node.ref(Journal, 1)
        async with node.follow(journal, Journal.entries) as entries:
            await journal.add_with_row(1)
            with pytest.raises(Exception, match="duplicate key"):
                await journal.add_with_row(1)
            await journal.add_with_row(2)
            assert [await anext(entries), await anext(entries)] == [1, 2]


async def test_an_entry_refuses_a_change_from_another_thread() -> None:
    node = Node(cluster=new_cluster(), listen="127.0.0.1:0", discovery=[], hosts=[])
    async with node, node.presence("lobby", int).enter(1) as me:
        with pytest.raises(RuntimeError, match="another event loop"):
            await asyncio.to_thread(me.set, 2)
