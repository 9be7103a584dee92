"""Work leaves no cycles on real nodes either, with their sockets, stores, worker processes and libraries."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import CallTimeout, DurableActor, Node, RunCancelled, Seeds, handler, job
from tests.integration.tables.conftest import database as database
from tests.integration.tables.conftest import new_database as new_database
from tests.integration.tables.conftest import server as server
from tests.integration.tables.libraries import Database, add_entry, open_source
from tests.unit.runtime.places import eventually, new_cluster

from . import work
from .cycles import collect_cycles
from .work import Refused, raising

pytestmark = pytest.mark.slow

sources: list[Any] = []


class Ledger(DurableActor[int], name="garbage.Ledger", idle_after=work.IDLE_AFTER):
    async def book(self, *, fails: bool = False) -> None:
        session = await self.context.transaction(sources[0])
        await add_entry(session, self.context.key, self.state)
        self.state += 1
        if fails:
            raise Refused

    @handler(resumable=True)
    async def place(self) -> None:
        await self.context.step("book", self.book)


@pytest.fixture(autouse=True)
def _without_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()
    sources.clear()


@contextlib.asynccontextmanager
async def two_nodes(store: str) -> AsyncIterator[tuple[Node, Node]]:
    """Yield a node that hosts the work, and one that only calls it."""
    options: dict[str, Any] = {"cluster": new_cluster(), "listen": "127.0.0.1:0", "store": store}
    async with (
        Node(discovery=[], **options) as host,
        Node(discovery=[Seeds([host.address])], bootstrap="join", hosts=[], **options) as caller,
    ):
        await caller.wait_for_members(2, 30)
        yield host, caller


async def assert_no_cycles(host: Node, do_work: Callable[[int], Awaitable[None]]) -> None:
    """Do some work twice, because its first time may import modules and make classes."""

    for number in range(2):
        gc.collect()
        await do_work(number)
        await eventually(lambda: not work.active_actors(host), 120)
    cycles = collect_cycles()
    assert not cycles, "\n".join(cycles)


@pytest.mark.parametrize("store", ["sqlite", "postgresql"])
async def test_work_over_sockets(store: str, database: Database, tmp_path: Path) -> None:
    address = database.address if store == "postgresql" else f"sqlite:///{tmp_path}/store.db"
    # In real time, the other kinds would race with their own short time limits.
    kinds = [kind for name, kind in work.KINDS.items() if not name.startswith(("cancelled", "timed_out", "turn_block"))]
    async with two_nodes(address) as (host, caller):

        async def do_work(number: int) -> None:
            for index, kind in enumerate(kinds):
                await kind(caller, 2 * index + number)

        await assert_no_cycles(host, do_work)


@pytest.mark.parametrize("library", ["asyncpg", "psycopg", "sqlalchemy+asyncpg", "sqlalchemy+psycopg"])
async def test_transactions_of_the_application(library: str, database: Database) -> None:
    async with open_source(library, database.address) as source, two_nodes(database.address) as (host, _):
        sources.append(source)

        async def do_work(number: int) -> None:
            ledger = host.ref(Ledger, number)
            await ledger.book()
            await ledger.place()
            with raising(Refused):
                await ledger.book(fails=True)

        await assert_no_cycles(host, do_work)


# ---- in worker processes -----------------------------------------------------------------------------


def block(seconds: float) -> None:
    time.sleep(seconds)


def refuse() -> None:
    raise Refused


@job(name="garbage.blocking")
def blocking_job(seconds: float, *, fails: bool = False) -> None:
    time.sleep(seconds)
    if fails:
        raise Refused


@job(name="garbage.blocking_overrun", timeout=work.MOMENT)
def overrunning_job() -> None:
    time.sleep(3600)


async def jobs_in_processes(node: Node) -> None:
    await (await node.enqueue(blocking_job, 0)).result()
    with raising(Refused):
        await (await node.enqueue(blocking_job, 0, fails=True)).result()
    with raising(CallTimeout):
        await (await node.enqueue(overrunning_job)).result()
    run = await node.enqueue(blocking_job, 3600)
    await asyncio.sleep(work.LONG)
    await run.cancel()
    with raising(RunCancelled):
        await run.result()


async def tasks_in_processes(node: Node) -> None:
    await node.submit(block, 0)
    await node.map(block, [0, 0])
    with raising(Refused):
        await node.submit(refuse)
    with raising(CallTimeout):
        await node.tasks(timeout=work.MOMENT, retries=0).submit(block, 3600)
    with raising(TimeoutError):
        await asyncio.wait_for(node.submit(block, 3600), work.LONG)


@pytest.mark.parametrize("kind", [jobs_in_processes, tasks_in_processes])
async def test_work_in_processes(kind: Callable[[Node], Awaitable[None]]) -> None:
    async with Node(cluster=new_cluster(), discovery=[], listen="127.0.0.1:0", store="memory:") as node:
        await assert_no_cycles(node, lambda _: kind(node))
