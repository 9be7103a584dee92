"""Processes of earlier releases share a cluster with checkpoints and ``per_node`` pools, and start on a data_dir."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import uuid
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.servers import free_port

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
RELEASE_0_5 = "97e0fcf6"
RELEASE_0_6 = "d7a2022f"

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

class LateLink:
    is_explicit = False

    async def start(self, announcement, found, gone):
        loop = asyncio.get_running_loop()
        self.show = lambda address: loop.call_soon_threadsafe(found, address)

    async def announce(self, announcement): ...

    async def stop(self): ...

async def main(folder, *seeds):
    link = LateLink()
    async with Node(data_dir=folder, discovery=[Seeds(seeds) if seeds else link]) as node:
        print(node.address, flush=True)
        while command := (await asyncio.to_thread(sys.stdin.readline)).strip():
            if command == "count":
                print(await (await node.spawn(props(Meter), name="meter", on=Local())).count(), flush=True)
            elif command == "count keyed":
                print(await node.ref(Meter, 1).count(), flush=True)
            elif command.startswith("meet "):
                link.show(command.split()[1])
                await node.wait_for_members(2, 60)
                print("met", flush=True)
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


def unpack(release: str, folder: Path) -> Path:
    archive = subprocess.run(["git", "archive", release], cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip("the git history is not here")
    (released := folder / "released").mkdir()
    subprocess.run(["tar", "x"], cwd=released, input=archive.stdout, check=True)
    return released


@contextlib.contextmanager
def running_in(
    folder: Path, variables: dict[str, str], package: Path, *arguments: str, **overrides: str
) -> Iterator[tuple[subprocess.Popen[str], str]]:
    (folder / "meters.py").write_text(PROGRAM)
    command, pipe = [sys.executable, "meters.py", *arguments], subprocess.PIPE
    environment = variables | overrides | {"PYTHONPATH": str(package)}
    with subprocess.Popen(command, cwd=folder, env=environment, stdin=pipe, stdout=pipe, text=True) as node:
        yield node, ask(node)
    assert node.returncode == 0


@pytest.mark.parametrize("mode", ["majority", "continue"])
def test_a_lone_start_beside_release_0_6_and_a_rollback(tmp_path: Path, mode: str) -> None:
    released = unpack(RELEASE_0_6, tmp_path)
    variables = os.environ | {"RINGCAST_CLUSTER": uuid.uuid4().hex[:12], "RINGCAST_SPLIT_BRAIN": mode}
    running = partial(running_in, tmp_path, variables)

    with running(released, "first") as (_, seed), running(released, "second", seed) as (old, _):
        assert ask(old, "count keyed") == "1"
    # A data_dir remembers the last members. With new ports for both, they do not find each other by themselves.
    with running(released, "first", RINGCAST_LISTEN=f"127.0.0.1:{free_port()}") as (old, seed):
        assert [ask(old, "count keyed") for _ in range(3)] == ["2", "3", "4"]
        with running(ROOT, "second", RINGCAST_LISTEN=f"127.0.0.1:{free_port()}") as (new, _):
            assert ask(new, "count keyed") == "2"
            assert ask(new, f"meet {seed}") == "met"
            assert ask(new, "count keyed") == "5"
            assert ask(new, "count") == "1"
        assert ask(old, "count keyed") == "6"

    with running(ROOT, "first") as (new, _):
        assert ask(new, "count keyed") == "7"  # provisional
    with running(released, "first") as (old, seed):
        assert ask(old, "count keyed") == "8"
        with running(ROOT, "second", seed) as (new, _):
            assert ask(new, "count keyed") == "9"
    with running(ROOT, "first") as (new, seed):
        assert ask(new, "count keyed") == "10"
        with running(released, "second", seed) as (old, _):  # it joins a node that withholds its table
            assert ask(old, "count") == "2"
            assert ask(old, "count keyed") == "11"


def test_an_upgrade_a_rollback_and_another_upgrade(tmp_path: Path) -> None:
    released = unpack(RELEASE_0_5, tmp_path)
    variables = os.environ | {"RINGCAST_CLUSTER": uuid.uuid4().hex[:12]}
    running = partial(running_in, tmp_path, variables)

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
