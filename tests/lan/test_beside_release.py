"""A process of release 0.5 shares a cluster with checkpoints and ``per_node`` pools, and starts on their data_dir."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
RELEASE = "97e0fcf6"

PROGRAM = """
import asyncio, sys
from ringcast import Actor, Local, Node, RoundRobin, Seeds, props

class Meter(Actor, name="lan.Meter"):
    async def count(self):
        number = await self.context.last_checkpoint(0) + 1
        await self.context.checkpoint(number)
        return number

    async def where(self):
        return sys.argv[1], self.context.key

async def main(folder, *seeds):
    async with Node(data_dir=folder, discovery=[Seeds(seeds)] if seeds else []) as node:
        print(node.address, flush=True)
        while command := (await asyncio.to_thread(sys.stdin.readline)).strip():
            if command == "count":
                print(await (await node.spawn(props(Meter), name="meter", on=Local())).count(), flush=True)
            else:
                pool = await node.pool(props(Meter), name="pool", route=RoundRobin(), **{command: 2})
                print(*sorted(place for place, _ in {await pool.where() for _ in range(9)}), flush=True)

asyncio.run(main(*sys.argv[1:]))
"""


def ask(node: subprocess.Popen[str], command: str = "") -> str:
    assert node.stdout is not None
    if command:
        print(command, file=node.stdin, flush=True)
    return str(node.stdout.readline().strip())


def test_an_upgrade_a_rollback_and_another_upgrade(tmp_path: Path) -> None:
    archive = subprocess.run(["git", "archive", RELEASE], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip("the git history is not here")
    (released := tmp_path / "released").mkdir()
    subprocess.run(["tar", "x"], cwd=released, input=archive.stdout, check=True)
    (tmp_path / "meters.py").write_text(PROGRAM)
    variables = os.environ | {"RINGCAST_CLUSTER": uuid.uuid4().hex[:12]}

    @contextlib.contextmanager
    def running(package: Path, *arguments: str) -> Iterator[tuple[subprocess.Popen[str], str]]:
        command, pipe = [sys.executable, "meters.py", *arguments], subprocess.PIPE
        environment = variables | {"PYTHONPATH": str(package)}
        with subprocess.Popen(command, cwd=tmp_path, env=environment, stdin=pipe, stdout=pipe, text=True) as node:
            yield node, ask(node)
        assert node.returncode == 0

    with running(released, "first") as (old, seed):
        with running(ROOT, "second", seed) as (new, address):
            assert ask(new, "count") == "1"
            assert ask(new, "per_node") == "first first second second"
            status = [sys.executable, "-m", "ringcast", "status", "--node", address]
            assert "checkpoints: 1 of" in subprocess.run(status, env=variables, capture_output=True, text=True).stdout
        with running(released, "second", seed):
            assert len(ask(old, "size").split()) == 4  # the old supervisor has adopted the actors
        with running(ROOT, "second", seed) as (new, _):
            assert ask(new, "count") == "2"
