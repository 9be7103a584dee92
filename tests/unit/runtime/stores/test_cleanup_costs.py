"""The statements that a job costs after its end, on the real stores."""

from __future__ import annotations

import asyncio
import sqlite3
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node, NodeConfig, job
from ringcast.runtime.durable import poll
from ringcast.runtime.durable.access import scan
from ringcast.runtime.durable.workflows.handles import expiry
from ringcast.runtime.stores.postgresql.store import PostgreSQLStore
from ringcast.runtime.stores.redis.store import RedisStore
from ringcast.stores import with_removal
from tests.unit.runtime.places import WAIT_LIMIT, new_cluster
from tests.unit.runtime.stores.conftest import address, empty

RUNS = 300
DAY = 86_400.0


@job(name="costs.export")
async def export(number: int) -> int:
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
@pytest.mark.parametrize("kind", ["sqlite", "postgresql", "redis"])
async def test_archived_runs_are_kept_and_removed_with_few_statements(
    kind: str, statements: list[object], request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    where = address(kind, request, tmp_path)
    await empty(where)

    def new_node() -> Node:
        return Node(cluster=new_cluster(), discovery=[], store=where, hosts=[__name__], config=NodeConfig(task_slots=0))

    async with new_node() as node:
        for first in range(0, RUNS, 50):
            runs = await asyncio.gather(*(node.enqueue(export, first + number) for number in range(50)))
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
