"""The statements that a run or a job costs after its end, and those of an idle node, on the real stores."""

from __future__ import annotations

import asyncio
import contextlib
import sqlite3
from pathlib import Path
from typing import Any

import pytest

from ringcast import DurableActor, Node, NodeConfig, handler, job, start
from ringcast.runtime.durable import poll
from ringcast.runtime.durable.access import scan
from ringcast.runtime.durable.rows.row_items import ONLY_FAILED
from ringcast.runtime.durable.workflows.handles import expiry
from ringcast.runtime.jobs.ledger.keys import HEAD, ledger_row
from ringcast.runtime.stores.postgresql.store import PostgreSQLStore
from ringcast.runtime.stores.redis.store import RedisStore
from ringcast.stores import Claim, with_removal
from tests.unit.runtime.durable.retention import test_idle_day as idle_day
from tests.unit.runtime.places import WAIT_LIMIT, new_cluster
from tests.unit.runtime.stores.conftest import address, empty

RUNS = 300
IDLE_ROWS_OF_EACH_KIND = 100
DAY = 86_400.0


class Export(DurableActor[None], name="costs.export"):
    @handler(resumable=True, keep=DAY)
    async def run(self, number: int) -> int:
        return number


@job(name="costs.brief", keep=5)
async def brief(number: int) -> int:
    return number


@pytest.fixture
def statements(monkeypatch: pytest.MonkeyPatch) -> list[object]:
    """Gets an element for each statement in SQLite or PostgreSQL, and for each command that is sent to Redis."""
    sent: list[object] = []
    connect = sqlite3.connect

    def traced_connect(*args: Any, **options: Any) -> sqlite3.Connection:
        connection: sqlite3.Connection = connect(*args, **options)
        connection.set_trace_callback(sent.append)
        return connection

    def trace(cls: type, name: str) -> None:
        method = getattr(cls, name)

        def traced(self: object, request: object, *args: object) -> Any:
            sent.append(request)
            return method(self, request, *args)

        monkeypatch.setattr(cls, name, traced)

    monkeypatch.setattr(sqlite3, "connect", traced_connect)
    trace(PostgreSQLStore, "_execute")
    trace(RedisStore, "_send")
    return sent


async def run_hourly_pass(node: Node) -> None:
    durable = node._parts.durable
    collector = durable.retention.collector
    assert collector is not None
    await durable._poll._prune(collector.store)
    async with asyncio.timeout(WAIT_LIMIT):
        while collector._is_running:  # noqa: ASYNC110
            await asyncio.sleep(0.05)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["sqlite", pytest.param("postgresql", marks=pytest.mark.thorough), "redis"])
async def test_archived_runs_are_kept_and_removed_with_few_statements(
    kind: str, statements: list[object], request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    where = address(kind, request, tmp_path)
    await empty(where)

    def new_node() -> Node:
        return Node(cluster=new_cluster(), discovery=[], store=where, hosts=[__name__], config=NodeConfig(task_slots=0))

    async with new_node() as node:
        for first in range(0, RUNS, 50):
            runs = await asyncio.gather(*(start(node.ref(Export, key).run, key) for key in range(first, first + 50)))
            await asyncio.gather(*(run.result() for run in runs))

    monkeypatch.setattr(poll, "POLL_INTERVAL", DAY)  # Otherwise the counts would depend on the machine's speed.
    async with new_node() as node:
        store = with_removal(await node._parts.store.opened())
        await run_hourly_pass(node)  # The first also removes what the previous node has left.
        statements.clear()
        await run_hourly_pass(node)
        hourly = len(statements) / RUNS
        rows = list({head[0] async for page in scan.heads(store, '["costs.export"') for head in page})
        index = '["ringcast:Index","costs.export"]'
        assert len(rows) == RUNS
        assert len(await store.items(index, None, 3 * RUNS)) == 2 * RUNS

        monkeypatch.setattr(expiry, "GRACE", -30 * DAY)  # as if a month had passed
        statements.clear()
        await run_hourly_pass(node)
        at_expiry = len(statements) / RUNS
        assert await store.read_rows(rows, "any") == []  # A store removes a row only after all its items.
        assert await store.items(index, None, 1) == []

    print(f"statements for each run on {kind}: {hourly:.3f} in an hourly pass, {at_expiry:.3f} at its expiry")
    assert 0 < hourly <= 0.05
    assert 0 < at_expiry <= 0.5


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "redis"])
async def test_expired_jobs_leave_nothing_in_their_ledger(
    kind: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    where = address(kind, request, tmp_path)
    await empty(where)
    config = NodeConfig(task_slots=0)
    async with Node(cluster=new_cluster(), discovery=[], store=where, hosts=[__name__], config=config) as node:
        await asyncio.gather(*(node.enqueue(brief, number) for number in range(RUNS)))
        store = with_removal(await node._parts.store.opened())
        async with asyncio.timeout(60):
            while [key for key, _ in await store.items(ledger_row(brief.name), None, 2)] != [HEAD]:  # noqa: ASYNC110
                await asyncio.sleep(0.5)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "redis"])
async def test_an_idle_node_sends_no_statement_for_each_row(
    kind: str, statements: list[object], request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One poll and one hourly pass over the rows of `test_idle_day`, which can simulate its day only in memory."""
    where = address(kind, request, tmp_path)
    await empty(where)
    monkeypatch.setattr(poll, "POLL_INTERVAL", DAY)
    monkeypatch.setattr("ringcast.runtime.durable.retention.collector.RECEIPT_DELAY", 0.1)
    monkeypatch.setattr("ringcast.runtime.durable.retention.collector.PAUSE_MAX", 0.1)
    config = NodeConfig(task_slots=0, drain_timeout=0.1)  # The job that holds the slot never ends.

    async with Node(cluster=new_cluster(), discovery=[], store=where, hosts=[idle_day.__name__], config=config) as node:
        await idle_day.fill(node, range(IDLE_ROWS_OF_EACH_KIND))
        classes = node._parts.host.classes
        async with asyncio.timeout(WAIT_LIMIT):
            while classes.named("day.Account").cells or classes.named("day.Order").cells:  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        await run_hourly_pass(node)  # This also waits for the removal of what the activations have left.
        store = await node._parts.store.opened()
        due_times = [due for due, _ in await store.due(DAY, None, 1000)]
        assert due_times.count(ONLY_FAILED) == IDLE_ROWS_OF_EACH_KIND  # Most polls can skip these.

        statements.clear()
        await node._parts.durable._poll._poll_once(store, includes_parked=False)
        await run_hourly_pass(node)
        count = len(statements)

    print(f"statements of an idle node on {kind}: {count}")
    # The count includes periodic checks, of which a slow machine has more. One statement for each row would exceed it.
    assert 0 < count < IDLE_ROWS_OF_EACH_KIND


@pytest.mark.slow
@pytest.mark.thorough
async def test_scans_of_many_classes_read_the_table_of_postgresql_once(
    statements: list[object], request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    where = address("postgresql", request, tmp_path)
    await empty(where)
    monkeypatch.setattr("ringcast.runtime.stores.postgresql.store.HEADS", 10)
    rows = {f'["Class{number}",': {f'["Class{number}",{key}]' for key in range(5)} for number in range(40)}

    async def names_with(prefix: str) -> set[str]:
        return {head[0] async for page in scan.heads(store, prefix) for head in page}

    store = PostgreSQLStore(where)
    async with contextlib.AsyncExitStack() as stack:
        stack.push_async_callback(store.close)
        await store.open()
        await asyncio.gather(*(store.claim(Claim(row, "test", 1, "me")) for names in rows.values() for row in names))
        statements.clear()
        assert await names_with('["Class7",') == rows['["Class7",']
        for_one = len(statements)
        assert await asyncio.gather(*map(names_with, rows)) == list(rows.values())
        assert len(statements) == 2 * for_one
