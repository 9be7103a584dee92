"""Queries and the SQL view agree with plain Python on each store, through failures and releases; see `index_model`."""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import asyncpg
import pytest
from hypothesis import example, given, settings

from ringcast import Node, NodeConfig, testing
from ringcast.actors.naming import find_class
from ringcast.runtime.stores.sql_views import JSON_ITEM, quoted
from tests.servers import postgresql_server, redis_server
from tests.unit.runtime.durable.indexes import index_model
from tests.unit.runtime.durable.indexes.index_model import STEPS, VIEW, Model
from tests.unit.runtime.stores.conftest import empty

pytestmark = pytest.mark.slow

ROLLBACK_AND_SECOND_ROLL: list[tuple[Any, ...]] = [
    *(("put", key, "a", key, "") for key in range(4)),
    ("replace_node", 0, 0, True),
    *(("put", key, "ab", 1, "") for key in range(3)),
    ("replace_node", 0, 1, False),
    ("restart_all", 0),
    ("remove", 1),
    ("put", 5, "a*", 2, ""),
    ("restart_all", 1),
    ("replace_node", 1, 3, False),
    ("put", 2, "ab", -1, "save and fail"),
    ("replace_node", 0, 3, True),
    ("erase", 2),
    ("expire", 3),
    ("put", 2, "a", 1, ""),
]
ERASURE_DURING_A_ROLL: list[tuple[Any, ...]] = [
    *(("put", key, "", -1, "") for key in range(3)),
    ("restart_all", 2),
    *(("put", key, "", 2, "") for key in range(3)),
    ("replace_node", 1, 1, False),
    ("erase", 5),
    *(("put", key, "", 1, "") for key in range(3)),
]

WALK_AFTER_ANOTHER_NODES_RELEASE: list[tuple[Any, ...]] = [
    ("replace_node", 1, 0, True),
    *(("put", key, "", 1, "") for key in (5, 5, 1)),
    ("remove", 4),
    *(("put", key, "", 2, "") for key in (3, 2)),
    ("replace_node", 0, 2, True),
    *(("put", key, "a", -2, "") for key in (0, 3)),
]


class SimulatedFleet:
    size = 2

    def __init__(self, c: testing.Cluster) -> None:
        self.c = c
        self._imported: dict[tuple[object, str], type | None] = {}

    def find_class(self, name: str) -> type | None:
        """Give each process the release with which it has started, although all of them share one module."""
        loop = self.c.sim.world.current
        if loop is None or loop.process.machine.name == "story":
            return find_class(name)
        return self._imported.setdefault((loop.process, name), find_class(name))

    async def start(self, number: int) -> Any:
        while len(self.c.nodes) <= number:
            self.c.nodes.append(
                testing.ClusterNode(
                    self.c.sim,
                    f"node-{len(self.c.nodes)}",
                    {"hosts": [index_model], "config": NodeConfig(ask_timeout=5)},
                )
            )
        await self.c.start(number)
        await self.c.settled()
        return self.c.node(number)

    async def end(self, number: int, *, is_killed: bool) -> None:
        await (self.c.kill if is_killed else self.c.leave)(number)
        await self.c.settled()

    async def viewed(self) -> list[tuple[str, str]]:
        store = self.c.sim.store
        heads, _ = await store.heads('["fleet.Device",', None)
        rows = await store.read_rows([head[0] for head in heads], JSON_ITEM)
        return [(key, state) for key, state in (row.item.decode().split("\n") for row in rows if row.item)]


@settings(max_examples=10, deadline=None)
@example(ROLLBACK_AND_SECOND_ROLL)
@example(ERASURE_DURING_A_ROLL)
@example(WALK_AFTER_ANOTHER_NODES_RELEASE)
@given(STEPS)
def test_in_a_simulated_cluster(steps: list[tuple[Any, ...]]) -> None:
    async def main() -> None:
        async with testing.cluster(0) as c:
            fleet = SimulatedFleet(c)
            with mock.patch("ringcast.actors.actor.find_class", fleet.find_class):
                await Model(fleet).run(steps)
            assert not c.sim.store.rows.objections

    testing.run(main, limit=1e5)


class RealFleet:
    size = 1

    def __init__(self, store: str) -> None:
        self.store = store

    async def start(self, number: int) -> Any:
        self.node = Node(discovery=[], hosts=[index_model], store=self.store, config=NodeConfig(task_slots=0))
        await self.node.start()
        return self.node

    async def end(self, number: int, *, is_killed: bool) -> None:
        if is_killed:  # its actors and its build lose the store in the middle of whatever they do
            await (await self.node._parts.store.opened()).close()
        await self.node.leave()

    async def viewed(self) -> list[tuple[str, str]] | None:
        query = f"SELECT key, state FROM {quoted(VIEW)}"
        if self.store.startswith("sqlite"):
            with contextlib.closing(sqlite3.connect(self.store.removeprefix("sqlite:///"))) as file:
                return file.execute(query).fetchall()
        if self.store.startswith("redis"):
            return None
        driver: Any = asyncpg
        connection = await driver.connect(self.store)
        try:
            return [(key, state) for key, state in await connection.fetch(query)]
        finally:
            await connection.close()


@pytest.fixture(scope="module", params=["sqlite", "postgresql", "redis"])
def server(request: pytest.FixtureRequest) -> Iterator[str | None]:
    if request.param == "sqlite":
        yield None
        return
    with (postgresql_server if request.param == "postgresql" else redis_server)() as started:
        yield started.address


@settings(max_examples=3, deadline=None)
@example(steps=ROLLBACK_AND_SECOND_ROLL)
@given(steps=STEPS)
def test_on_each_store(server: str | None, steps: list[tuple[Any, ...]]) -> None:
    async def main(store: str) -> None:
        await empty(store)
        await Model(RealFleet(store)).run(steps)

    with tempfile.TemporaryDirectory() as folder:
        asyncio.run(main(server or f"sqlite:///{Path(folder) / 'state.db'}"))
