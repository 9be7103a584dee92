"""Two real replicas on PostgreSQL are killed and replaced for ``SOAK_SECONDS``, while jobs are sent to them."""

import asyncio
import contextlib
import itertools
import os
import random
import signal
import sys
import time
from pathlib import Path
from typing import Any, cast

import asyncpg
import pytest

from ringcast import Node
from tests.servers import postgresql_server
from tests.unit.runtime.places import new_cluster

from . import soak_node
from .test_job_bursts import most_at_once

pytestmark = [pytest.mark.slow, pytest.mark.thorough]

SECONDS = float(os.environ.get("SOAK_SECONDS", "20"))
TIMEOUT = 300


class Replicas:
    def __init__(self, arguments: list[str], log: Path) -> None:
        self.processes: list[asyncio.subprocess.Process] = []
        self.kills = 0
        self._command = [sys.executable, soak_node.__file__, *arguments]
        self._environment = os.environ | {"SOAK_LOG": str(log), "RINGCAST_LOG": "error"}

    async def add(self) -> None:
        pipes: dict[str, Any] = {"stdin": asyncio.subprocess.PIPE, "stdout": asyncio.subprocess.PIPE}
        process = await asyncio.create_subprocess_exec(*self._command, env=self._environment, **pipes)
        self.processes.append(process)
        assert process.stdout is not None
        assert await asyncio.wait_for(process.stdout.readline(), TIMEOUT)

    async def end(self, process: asyncio.subprocess.Process, how: signal.Signals) -> None:
        self.processes.remove(process)
        self.kills += how == signal.SIGKILL
        process.send_signal(how)
        await asyncio.wait_for(process.communicate(), TIMEOUT)

    async def disturb(self, chance: random.Random) -> None:
        """Kill or stop one replica, or both, and replace what is gone."""
        how = chance.choice([signal.SIGKILL, signal.SIGKILL, signal.SIGTERM])
        victims = chance.sample(self.processes, chance.choice([1, 1, 1, 2]))
        await asyncio.gather(*(self.end(victim, how) for victim in victims))
        for _ in victims:
            await self.add()


async def count(node: Node, function: Any, status: Any = None) -> int:
    return len([found async for found in node.runs(function, status)])


@pytest.mark.timeout(SECONDS + 3 * TIMEOUT)
async def test_each_job_ends_once_while_replicas_are_killed(tmp_path: Path) -> None:
    log = tmp_path / "log"
    log.touch()
    chance = random.Random(0)
    committed: set[int] = set()
    deadline = time.monotonic() + SECONDS

    async def send(connection: Any) -> None:
        numbers = itertools.count()
        while time.monotonic() < deadline:
            batch = list(itertools.islice(numbers, chance.choice([1, 1, 3, 20])))
            with contextlib.suppress(LookupError):
                async with connection.transaction():
                    for number in batch:
                        await node.send(connection, soak_node.prepare, number % 5, number)
                    if chance.random() < 0.1:
                        raise LookupError  # to roll it back
                committed.update(batch)
            await asyncio.sleep(1)

    with postgresql_server() as server:
        name = new_cluster()
        # This node hosts no jobs, like a web server.
        async with Node(cluster=name, discovery=[], listen="127.0.0.1:0", hosts=[], store=server.address) as node:
            replicas = Replicas([name, server.address, str(node.address)], log)
            connection = await cast("Any", asyncpg).connect(server.address)
            try:
                await replicas.add()
                await replicas.add()
                sending = asyncio.create_task(send(connection))
                while not sending.done():
                    await asyncio.wait([sending], timeout=chance.uniform(0.2, 1) * min(SECONDS / 3, 60))
                    await replicas.disturb(chance)
                await sending
                async with asyncio.timeout(TIMEOUT):
                    while await count(node, soak_node.finish, "done") < len(committed):  # noqa: ASYNC110
                        await asyncio.sleep(2)
                for function in (soak_node.prepare, soak_node.finish):
                    assert await count(node, function) == await count(node, function, "done") == len(committed)
            finally:
                await connection.close()
                await asyncio.gather(*(replicas.end(process, signal.SIGTERM) for process in list(replicas.processes)))

    lines = [line.split() for line in log.read_text().splitlines()]
    attempts = sum(event == "begin" for event, _, _ in lines)
    print(f"{len(committed)} jobs with a follow-up each, {replicas.kills} kills, {attempts - len(committed)} repeated")
    assert {int(number) for event, number, _ in lines if event == "end"} == committed
    assert attempts <= len(committed) + 2 * soak_node.LIMIT * replicas.kills
    assert most_at_once(lines) <= soak_node.LIMIT
