"""A step's rows are written once while its actor moves between real nodes, and again only if an operator says so."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from ringcast import DurableActor, Node, RunHandle, Seeds, handler, provided, start
from tests.integration.tables.libraries import Database, Source, add_entry, open_source, providing, run_sql
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import eventually, new_cluster

pytestmark = pytest.mark.slow

booked_on: list[object] = []
"""The source of each try of a step. Each node has its own."""


class Picker(DurableActor[list[int]], name="tables.Picker"):
    source: Any = provided(Source)

    async def book(self, number: int) -> None:
        session = await self.context.transaction(self.source)
        await add_entry(session, self.context.key, number)
        await run_sql(session, "SELECT pg_sleep(0.1)")
        self.state.append(number)
        booked_on.append(self.source)

    @handler(resumable=True, keep=3600)
    async def pick(self, count: int) -> None:
        for number in range(count):
            await self.context.step(f"book {number}", self.book, number)


async def test_runs_that_move_to_a_new_node_and_off_the_old_one_write_each_row_once(database: Database) -> None:
    booked_on.clear()
    async with (
        open_source("sqlalchemy+asyncpg", database.address) as first,
        open_source("psycopg", database.address) as second,
        asyncio.timeout(300),
    ):
        options: dict[str, Any] = {"cluster": new_cluster(), "store": database.address}
        async with Node(discovery=[], provide=providing(first), **options) as old:
            runs = [await start(old.ref(Picker, key).pick, 40) for key in range(8)]
            seeds = Seeds([old.address])
            async with Node(discovery=[seeds], bootstrap="join", provide=providing(second), **options) as new:
                await eventually(lambda: len(booked_on) > 80, 120)
                await old.leave()
                for key, run in enumerate(runs):
                    await RunHandle(new.ref(Picker, key).pick, run.id).result()
                    assert await new.read(new.ref(Picker, key)) == await database.numbers(key) == list(range(40))
    assert len(set(booked_on)) == 2


async def test_retry_from_a_step_writes_its_rows_and_the_later_ones_again(database: Database) -> None:
    booked_on.clear()
    async with (
        open_source("sqlalchemy+asyncpg", database.address) as source,
        Node(discovery=[], store=database.address, provide=providing(source)) as node,
    ):
        picker = node.ref(Picker, "ann")
        run = await start(picker.pick, 3)
        await run.result()
        done = await invoke("runs", "retry", run.id, "--from=book 1", f"--node={node.address}", "--timeout=30")
        assert done.exit_code == 0, done
        await eventually(lambda: len(booked_on) == 5, 60)
        await run.result()
        assert await node.read(picker) == await database.numbers("ann") == [0, 1, 2, 1, 2]
