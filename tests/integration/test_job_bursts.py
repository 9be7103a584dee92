"""Bursts of short jobs on real stores: their commits, and nodes that are killed in the middle of one."""

from __future__ import annotations

import asyncio
import contextlib
import sys
from collections.abc import AsyncGenerator, Iterator
from pathlib import Path
from typing import Any, cast

import asyncpg
import pytest

from ringcast import CallError, Node, NodeConfig, StoreError, job
from ringcast.testing import wait_for_sent_work
from tests.servers import postgresql_server, redis_server
from tests.unit.runtime.places import new_cluster

from . import burst_node

pytestmark = pytest.mark.slow

TIMEOUT = 240


@job(name="burst.nothing", concurrency=16)
async def nothing(number: int) -> None:
    pass


@pytest.mark.thorough
@pytest.mark.parametrize("how", ["send", "enqueue"])
async def test_a_job_in_a_burst_takes_at_most_0_4_commits(how: str) -> None:
    jobs = 512
    numbers = iter(range(jobs))

    async def caller() -> None:
        for number in numbers:
            await node.enqueue(nothing, number)

    with postgresql_server() as server:
        connection = await cast("Any", asyncpg).connect(server.address)
        options: dict[str, Any] = {"discovery": [], "listen": "127.0.0.1:0", "hosts": [__name__]}
        async with Node(
            cluster=new_cluster(), store=server.address, config=NodeConfig(task_slots=0), **options
        ) as node:
            await (await node.enqueue(nothing, -1)).result(TIMEOUT)
            before = await connection.fetchval("SELECT txid_current()")
            if how == "send":
                async with connection.transaction():
                    for number in numbers:
                        await node.send(connection, nothing, number)
            else:
                await asyncio.gather(*(caller() for _ in range(64)))
            await wait_for_sent_work(node, within=TIMEOUT)
            commits = await connection.fetchval("SELECT txid_current()") - before
            assert len([found async for found in node.runs(nothing, "done")]) == jobs + 1
        await connection.close()
    assert commits / jobs <= 0.4


@pytest.fixture(params=["sqlite", "postgresql", "redis"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[str]:
    if request.param == "sqlite":
        yield f"sqlite:///{tmp_path}/store"
    else:
        with postgresql_server() if request.param == "postgresql" else redis_server() as server:
            yield server.address


@contextlib.asynccontextmanager
async def node_process(*arguments: str) -> AsyncGenerator[asyncio.subprocess.Process]:
    pipes: dict[str, Any] = {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE}
    process = await asyncio.create_subprocess_exec(sys.executable, burst_node.__file__, *arguments, **pipes)
    try:
        assert process.stdout is not None
        assert await process.stdout.readline()
        yield process
    finally:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.communicate()


def most_at_once(lines: list[list[str]]) -> int:
    """Return the most attempts that were under way together. One that was cut off ends with its node's last line."""
    last_line_of = {pid: index for index, (_, _, pid) in enumerate(lines)}
    running: set[tuple[str, str]] = set()
    most = 0
    for index, (event, number, pid) in enumerate(lines):
        if event == "begin":
            running.add((number, pid))
        else:
            running.remove((number, pid))
        most = max(most, len(running))
        if index == last_line_of[pid]:
            running = {attempt for attempt in running if attempt[1] != pid}
    return most


async def test_a_killed_node_loses_no_job_and_keeps_the_limit(store: str, tmp_path: Path) -> None:
    jobs = 300
    numbers = iter(range(jobs))
    log = tmp_path / "log"
    log.touch()
    name = new_cluster()

    async def caller() -> None:
        for number in numbers:
            while True:
                try:
                    await node.enqueue(burst_node.work.using(idempotency_key=str(number)), number)
                    break
                except CallError, StoreError:
                    await asyncio.sleep(0.2)

    async def send_some() -> None:
        connection = await cast("Any", asyncpg).connect(store)
        async with connection.transaction():
            for _, number in zip(range(jobs // 2), numbers, strict=False):
                await node.send(connection, burst_node.work, number)
        await connection.close()

    # This node hosts no jobs. It calls, and is the second voter that outlives the kill.
    options: dict[str, Any] = {"discovery": [], "listen": "127.0.0.1:0", "hosts": [], "store": store}
    async with asyncio.timeout(TIMEOUT), Node(cluster=name, **options) as node:
        arguments = name, store, str(log), str(node.address)
        async with node_process(*arguments), node_process(*arguments) as victim:
            await node.wait_for_members(3)
            if store.startswith("postgres"):
                await send_some()
            callers = asyncio.gather(*(caller() for _ in range(16)))
            while log.read_text().count(f" {victim.pid}\n") < 30:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            victim.kill()
            await callers
            while len([found async for found in node.runs(burst_node.work, "done")]) < jobs:  # noqa: ASYNC110
                await asyncio.sleep(0.5)
            assert len([found async for found in node.runs(burst_node.work)]) == jobs

    lines = [line.split() for line in log.read_text().splitlines()]
    assert {int(number) for event, number, _ in lines if event == "end"} == set(range(jobs))
    assert sum(event == "begin" for event, _, _ in lines) <= jobs + burst_node.LIMIT
    assert most_at_once(lines) <= burst_node.LIMIT
