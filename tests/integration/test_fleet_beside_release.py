"""Unequal workers roll from the real release 0.8 to this code and back, while they work off a backlog."""

from __future__ import annotations

import asyncio
from asyncio.subprocess import Process
from itertools import accumulate
from pathlib import Path

import pytest

from tests.released.check import extract
from tests.servers import postgresql_server
from tests.unit.runtime.places import new_cluster

from .test_troubled_jobs_beside_release import CURRENT, python_of

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("fleet_node.py")
PROCESSES = (4, 1, 1)
BACKLOG = 40


async def ask(worker: Process, line: str | None) -> str:
    assert worker.stdin is not None
    assert worker.stdout is not None
    if line is not None:
        worker.stdin.write(f"{line}\n".encode())
    answer = (await worker.stdout.readline()).decode().strip()
    assert answer, "the worker has ended"
    return answer


class Fleet:
    def __init__(self, store: str, log: Path) -> None:
        self.workers: dict[int, Process] = {}
        self.enqueued = 0
        self._addresses: dict[int, str] = {}
        self._arguments = (PROGRAM, new_cluster(), store, log)
        self._log = log
        log.touch()

    @property
    def events(self) -> list[str]:
        return self._log.read_text().splitlines()

    @property
    def unfinished(self) -> int:
        return self.enqueued - sum(event.startswith("end") for event in self.events)

    async def deploy(self, number: int, source: Path) -> None:
        if number in self.workers:
            await self.refill()
            await self.stop(number)
        seeds = [self._addresses[other] for other in self.workers]
        self.workers[number] = await python_of(source, *self._arguments, PROCESSES[number], *seeds)
        self._addresses[number] = await ask(self.workers[number], None)

    async def refill(self) -> None:
        for _ in range(BACKLOG - self.unfinished):
            self.enqueued += 1
            await ask(self.workers[0], str(self.enqueued))

    async def stop(self, number: int) -> None:
        worker = self.workers.pop(number)
        assert worker.stdin is not None
        worker.stdin.close()
        await worker.wait()

    async def wait_for_a_move(self) -> None:
        """Return once the large worker has a pinned job, after those that a change of the members has pinned."""
        ended_before = self.enqueued - self.unfinished
        while self.enqueued - self.unfinished < ended_before + 12 or await ask(self.workers[0], "pins") == "0":
            await self.refill()
            await asyncio.sleep(0.2)


async def test_each_job_runs_once_and_within_the_limit(tmp_path: Path) -> None:
    release = extract("ae54cd9e", tmp_path)
    with postgresql_server() as server:
        fleet = Fleet(server.address, tmp_path / "log")
        try:
            async with asyncio.timeout(400):
                for source in (release, CURRENT, release):
                    for number in range(len(PROCESSES)):
                        await fleet.deploy(number, source)
                        if source == CURRENT and number > 0:
                            await fleet.wait_for_a_move()
                while fleet.unfinished:  # noqa: ASYNC110
                    await asyncio.sleep(0.2)
        finally:
            await asyncio.gather(*map(fleet.stop, list(fleet.workers)))

    assert len(fleet.events) == len(set(fleet.events)) == 2 * fleet.enqueued
    assert max(accumulate(1 if event.startswith("begin") else -1 for event in fleet.events)) <= sum(PROCESSES)
