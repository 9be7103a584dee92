"""Blocked and retrying jobs through an upgrade from the real release 0.7, a mixed cluster, and a rollback."""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import shlex
import sys
from asyncio.subprocess import PIPE, Process
from collections import Counter
from collections.abc import AsyncIterator
from dataclasses import dataclass
from itertools import accumulate
from pathlib import Path
from typing import Any

import pytest

from tests.released.check import extract
from tests.unit.runtime.cli.beside_nodes import Result, invoke
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("troubled_jobs_node.py")
CURRENT = Path(__file__).parents[2]
LIMIT = 2
TIMEOUT = 90


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return extract("8e773a15", tmp_path_factory.mktemp("release"))


async def python_of(source: Path, *words: object) -> Process:
    environment = os.environ | {"PYTHONPATH": str(source)}
    return await asyncio.create_subprocess_exec(
        sys.executable, *map(str, words), cwd=source, env=environment, stdin=PIPE, stdout=PIPE
    )


@dataclass
class MailNode:
    process: Process
    address: str
    cluster: str

    async def enqueue(self, arguments: str) -> str:
        assert self.process.stdin is not None
        assert self.process.stdout is not None
        self.process.stdin.write(f"{arguments}\n".encode())
        return (await self.process.stdout.readline()).decode().strip()

    def _words(self, line: str) -> list[str]:
        return [*shlex.split(line), "--json", f"--node={self.address}", f"--cluster={self.cluster}", "--timeout=30"]

    async def command(self, line: str) -> Result:
        return await invoke(*self._words(line))

    async def answer(self, line: str) -> Any:
        return json.loads((await self.command(line)).stdout)

    async def answer_to(self, release: Path, line: str) -> Any:
        """Run the command of a release."""
        process = await python_of(release, "-m", "ringcast", *self._words(line))
        output, _ = await process.communicate()
        assert process.returncode == 0, output
        return json.loads(output)

    async def reach(self, **wanted: int) -> None:
        """Wait until the jobs have these statuses."""
        found = Counter[str]()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TIMEOUT):
                while found != Counter(wanted):
                    await asyncio.sleep(0.2)
                    found = Counter(run["status"] for run in (await self.answer("runs list"))["runs"])
        assert found == Counter(wanted)

    async def count(self, **wanted: int) -> None:
        """Wait until ``ringcast status`` has these counts for the queue."""
        async with asyncio.timeout(TIMEOUT):
            while True:
                queues = (await self.answer("status"))["run_queues"]
                if queues and wanted.items() <= queues[0].items():
                    return
                await asyncio.sleep(0.3)


@dataclass
class Deployments:
    folder: Path
    cluster: str

    @contextlib.asynccontextmanager
    async def node(self, source: Path, parameters: str, *seeds: str) -> AsyncIterator[MailNode]:
        store = f"sqlite:///{self.folder}/store.db"
        process = await python_of(source, PROGRAM, self.cluster, store, self.folder, parameters, *seeds)
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            address = await asyncio.wait_for(process.stdout.readline(), TIMEOUT)
            yield MailNode(process, address.decode().strip(), self.cluster)
        finally:
            process.stdin.close()
            await process.wait()


async def test_release_0_7_runs_formerly_blocked_jobs_within_the_limit(release: Path, tmp_path: Path) -> None:
    deployments = Deployments(tmp_path, new_cluster())
    async with deployments.node(release, "original") as old:
        ids = [await old.enqueue(f"user-{number}") for number in range(7)]
        await old.reach(running=LIMIT, queued=5)
    (tmp_path / "gate").touch()

    async with deployments.node(release, "changed") as old:
        await old.enqueue("new example.org")
        await old.reach(blocked=LIMIT, queued=6)
        await old.answer_to(release, f"runs cancel {ids[0]}")  # There it frees nothing.

    async with deployments.node(CURRENT, "changed") as new:
        await new.enqueue("down example.org")
        await new.reach(cancelled=1, blocked=6, done=1, waiting=1)
        await new.count(running=0, blocked=6, retrying=1)

    async with deployments.node(release, "original") as old:
        await old.reach(cancelled=1, done=7, waiting=1)
        assert [run["error"] for run in (await old.answer_to(release, "runs list --status waiting"))["runs"]] == [None]

    log = (tmp_path / "log").read_text().splitlines()
    assert len(log) == len(set(log)) == 2 * 7
    assert max(accumulate(1 if line.startswith("begin") else -1 for line in log)) == LIMIT


async def test_commands_of_both_releases_in_a_mixed_cluster(release: Path, tmp_path: Path) -> None:
    deployments = Deployments(tmp_path, new_cluster())
    (tmp_path / "gate").touch()
    jobs = 24  # Each node almost certainly gets some.
    async with deployments.node(CURRENT, "original") as new:
        for number in range(jobs):
            await new.enqueue(f"down-{number}")
        await new.count(retrying=jobs)

        async with deployments.node(release, "original", new.address) as old:
            listed = (await old.answer("runs list --status waiting --error provider"))["runs"]
            assert len(listed) == jobs
            assert len({run["node"] for run in listed}) == 2
            assert (await new.answer_to(release, "runs cancel --error provider --yes"))["matched"] == 0

            retried = await old.command("runs retry --status waiting --yes")
            outcome = json.loads(retried.stdout)
            assert retried.exit_code == 1
            assert 0 < outcome["changed"] == jobs - outcome["left"] < jobs
            assert all("runs ringcast 0.7; upgrade that first" in error for error in outcome["errors"])
            await new.reach(waiting=jobs)

            one_of_each = {run["node"]: run["id"] for run in listed}
            for id in one_of_each.values():
                await new.answer(f"runs cancel {id}")
            await new.reach(waiting=jobs - 2, cancelled=2)

        await new.count(retrying=jobs - 2)
