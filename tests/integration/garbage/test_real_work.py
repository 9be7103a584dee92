"""Work leaves no cycles on real nodes either, with their sockets, stores, worker processes and libraries."""

from __future__ import annotations

import asyncio
import contextlib
import gc
import os
import sys
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from ringcast import DurableActor, Node, NodeConfig, Seeds, handler, job, task
from tests.integration.tables.conftest import database as database
from tests.integration.tables.conftest import new_database as new_database
from tests.integration.tables.conftest import server as server
from tests.integration.tables.libraries import Database, add_entry, open_source
from tests.unit.runtime.places import eventually, new_cluster

from . import blocking_work, work
from .cycles import collect_cycles
from .work import Refused, raising

pytestmark = pytest.mark.slow

JOB_MEMORY = 300 << 20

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
async def two_nodes(store: str, **host_options: Any) -> AsyncIterator[tuple[Node, Node]]:
    """Yield a node that hosts the work, and one that only calls it."""
    options: dict[str, Any] = {"cluster": new_cluster(), "listen": "127.0.0.1:0", "store": store}
    only_calls: dict[str, Any] = {"bootstrap": "join", "hosts": [], "config": NodeConfig(task_slots=0)}
    async with (
        Node(discovery=[], **options, **host_options) as host,
        Node(discovery=[Seeds([host.address])], **only_calls, **options) as caller,
    ):
        await caller.wait_for_members(2, 30)
        yield host, caller


async def assert_no_cycles(host: Node, do_work: Callable[[int], Awaitable[None]]) -> None:
    """Do some work twice, because its first time may import modules and make classes."""

    for number in range(2):
        gc.collect()
        await do_work(number)
        await eventually(lambda: not work.active_actors(host), 120)
        await asyncio.sleep(2)  # for killed processes to end, and the actors of jobs to go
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


@pytest.mark.parametrize("kind", blocking_work.KINDS)
async def test_work_in_processes(kind: str, tmp_path: Path) -> None:
    devices = {f"card:{new_cluster()}": 1}  # Claims count on the whole machine.
    async with two_nodes(f"sqlite:///{tmp_path}/store.db", devices=devices) as (host, caller):
        await assert_no_cycles(host, lambda number: blocking_work.KINDS[kind](caller, number))


async def test_own_node_in_a_thread() -> None:
    async with Node(cluster=new_cluster(), discovery=[]) as node:
        await assert_no_cycles(node, lambda number: asyncio.to_thread(blocking_work.call_actors, str(number)))


@task
def fail_on_first_node(log: str) -> None:
    """Each node starts its worker processes from a server of its own, so their parent identifies it."""
    with open(log, "a") as file:
        print(os.getppid(), file=file)
    if len(set(Path(log).read_text().split())) == 1:
        raise Refused


@job(name="garbage.moving", tries=20, backoff=work.SHORT_PAUSES)
def moving_job(log: str) -> None:
    fail_on_first_node(log)


@pytest.mark.skipif(sys.platform == "win32", reason="it has no servers of worker processes")
async def test_retries_that_move_to_another_node(tmp_path: Path) -> None:
    options: dict[str, Any] = {"cluster": new_cluster(), "store": f"sqlite:///{tmp_path}/store.db"}
    async with (
        Node(discovery=[], **options) as node,
        Node(discovery=[Seeds([node.address])], bootstrap="join", **options),
    ):
        await node.wait_for_members(2, 30)

        async def do_work(number: int) -> None:
            await (await node.enqueue(moving_job, str(tmp_path / f"job {number}"))).result()
            tasks = node.tasks(retries=20, retry_on=(Refused,))
            await tasks.submit(fail_on_first_node, str(tmp_path / f"task {number}"))

        await assert_no_cycles(node, do_work)


@job(name="garbage.hoard")
def hoard(megabytes: int) -> None:
    hoarded = b"x" * (megabytes << 20)
    time.sleep(3600 if len(hoarded) > JOB_MEMORY else 0)


@pytest.mark.skipif(sys.platform != "linux", reason="job_memory works only on Linux")
async def test_jobs_with_a_memory_limit() -> None:
    config = NodeConfig(job_memory=JOB_MEMORY)
    async with Node(cluster=new_cluster(), discovery=[], store="memory:", config=config) as node:

        async def do_work(number: int) -> None:
            await (await node.enqueue(hoard, 1)).result()
            with raising(Exception):
                await (await node.enqueue(hoard, 400)).result()

        await assert_no_cycles(node, do_work)
