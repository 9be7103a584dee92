"""A node is killed while it leaves and finishes steps. No waiting message is lost, also beside the real release 0.9."""

from __future__ import annotations

import asyncio
import contextlib
import json
from asyncio.subprocess import Process
from pathlib import Path
from typing import Any

import pytest

from tests.released.check import extract
from tests.unit.runtime.places import new_cluster

from .test_troubled_jobs_beside_release import CURRENT, python_of

pytestmark = pytest.mark.slow

PROGRAM = Path(__file__).with_name("drain_node.py")
REPORTS = 24
NUMBERS = list(range(10))


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return extract("70ebdc7b", tmp_path_factory.mktemp("release"))


async def ask(node: Process, *command: object) -> Any:
    assert node.stdin is not None
    assert node.stdout is not None
    if command:
        node.stdin.write(f"{json.dumps(command)}\n".encode())
    answer = await node.stdout.readline()
    assert answer, "the node has ended"
    return json.loads(answer)


async def until_answer(node: Process, command: str, expected: object) -> None:
    while await ask(node, command) != expected:  # noqa: ASYNC110
        await asyncio.sleep(0.1)


class Replicas:
    def __init__(self, folder: Path) -> None:
        self.nodes: list[Process] = []
        self._addresses: list[str] = []
        self._folder = folder
        self._arguments = (PROGRAM, new_cluster(), f"sqlite:///{folder}/store.sqlite", folder)

    @property
    def steps_begun(self) -> int:
        steps = self._folder / "steps"
        return len(steps.read_text().splitlines()) if steps.exists() else 0

    async def add(self, source: Path) -> Process:
        node = await python_of(source, *self._arguments, *self._addresses[:1])
        self.nodes.append(node)
        self._addresses.append(await ask(node))
        return node

    async def kill_all(self) -> None:
        for node in self.nodes:
            with contextlib.suppress(ProcessLookupError):
                node.kill()
            await node.communicate()


@pytest.mark.parametrize("release_joins", ["before the leave", "during the drain"])
async def test_a_kill_during_the_drain_loses_no_message(release_joins: str, release: Path, tmp_path: Path) -> None:
    replicas = Replicas(tmp_path)
    try:
        async with asyncio.timeout(400):
            staying = await replicas.add(CURRENT)
            third = await replicas.add(release if release_joins == "before the leave" else CURRENT)
            leaving = await replicas.add(CURRENT)
            for node in replicas.nodes:
                await until_answer(node, "members", [3, 0])
            keys = await ask(leaving, "build", REPORTS)
            while replicas.steps_begun < REPORTS:  # noqa: ASYNC110
                await asyncio.sleep(0.1)

            assert leaving.stdin is not None
            leaving.stdin.close()
            for node in (staying, third):
                await until_answer(node, "members", [3, 1])
            if release_joins == "during the drain":
                for node in (staying, third):
                    await until_answer(node, "closed_partitions", 0)
                old = await replicas.add(release)
                for node in (staying, third, old):
                    await until_answer(node, "members", [4, 1])
            else:
                old = third

            await ask(old, "note", keys, NUMBERS)
            await asyncio.sleep(2)  # If the partitions opened, their actors would repeat the steps now.
            assert await ask(old, "closed_partitions") > 0
            assert replicas.steps_begun == REPORTS
            leaving.kill()
            (tmp_path / "go").touch()
            assert await ask(old, "notes", keys) == [NUMBERS] * REPORTS
    finally:
        await replicas.kill_all()
