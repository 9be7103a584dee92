"""Early starts with real worker processes and PostgreSQL: a backlog's order, a pause and a stalled database."""

from __future__ import annotations

import asyncio
import contextlib
import json
import time
from collections.abc import AsyncGenerator
from pathlib import Path
from typing import Any

import psycopg
import pytest

from ringcast import Node, NodeConfig, job
from ringcast.runtime.durable.workflows.run_queue.early_starts import RESULT_OVERDUE_AFTER
from tests.job_paths import early_starts
from tests.servers import postgresql_server
from tests.unit.runtime.cli.beside_nodes import invoke
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

JOBS = 150
SECONDS = 0.01
TIMEOUT = 120


@job(name="early.record", concurrency=None)
def record(log: str, number: int) -> None:
    with open(log, "a", encoding="ascii") as file:
        file.write(f"{number}\n")
    time.sleep(SECONDS)


class RealBacklog:
    """The jobs of one node that has one worker process."""

    def __init__(self, node: Node, database: str, log: Path) -> None:
        self.node = node
        self.database = database
        self.log = log

    @property
    def begun(self) -> list[int]:
        return [int(number) for number in self.log.read_text("ascii").split()]

    async def wait_for_starts(self, count: int) -> None:
        async with asyncio.timeout(TIMEOUT):
            while len(self.begun) < count:  # noqa: ASYNC110
                await asyncio.sleep(0.005)

    async def command(self, *words: str) -> Any:
        node = self.node
        result = await invoke(*words, f"--node={node.address}", f"--cluster={node.cluster}", "--timeout=60", "--json")
        assert result.exit_code == 0, result
        return json.loads(result.stdout)


@contextlib.asynccontextmanager
async def running_backlog(folder: Path) -> AsyncGenerator[RealBacklog]:
    """Give a backlog whose jobs have begun to start early. Afterwards, check that each has run once, in order."""
    log = folder / "begun"
    log.touch()
    config = NodeConfig(job_workers=1, store_timeout=60)
    with postgresql_server() as server, early_starts() as started_early:
        async with Node(
            cluster=new_cluster(), discovery=[], hosts=[__name__], store=server.address, config=config
        ) as node:
            backlog = RealBacklog(node, server.address, log)
            await backlog.command("runs", "pause", record.name)
            handles = [await node.enqueue(record, str(log), number) for number in range(JOBS)]
            await backlog.command("runs", "resume", record.name)
            async with asyncio.timeout(TIMEOUT):
                while not started_early:  # noqa: ASYNC110
                    await asyncio.sleep(0.005)
            yield backlog
            await handles[-1].result(TIMEOUT)
            assert backlog.begun == list(range(JOBS))


async def test_a_pause_counts_what_runs_and_gives_no_further_slot(tmp_path: Path) -> None:
    async with running_backlog(tmp_path) as backlog:
        paused = await backlog.command("runs", "pause", record.name)
        assert paused["running"] <= 1
        await backlog.wait_for_starts(JOBS - paused["queued"])
        await asyncio.sleep(0.5)
        assert len(backlog.begun) == JOBS - paused["queued"]
        await backlog.command("runs", "resume", record.name)


async def test_a_stalled_database_soon_stops_the_early_starts(tmp_path: Path) -> None:
    async with running_backlog(tmp_path) as backlog, await psycopg.AsyncConnection.connect(backlog.database) as other:
        await other.execute("LOCK TABLE ringcast_item IN EXCLUSIVE MODE")
        before = len(backlog.begun)
        await asyncio.sleep(2)
        # Beside those of that time, one job may have had its slot already, and one may begin as the time ends.
        assert len(backlog.begun) - before <= RESULT_OVERDUE_AFTER / SECONDS + 2
