"""Beside a real node of release 0.10, a lookup by parent gives the right answer or says that the node is too old."""

from __future__ import annotations

import asyncio
import os
import sys
from pathlib import Path

import pytest

from ringcast import Actor, ChildSpec, Client, Local, Node, NodeConfig, Seeds, Supervisor, Unreachable, handler, props
from tests.released.check import extract
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

RELEASE = "b5a3f9ac"
HOMES = 12
"""Enough trees for each of two nodes to keep the records of some."""

PROGRAM = """
import asyncio, sys
from pathlib import Path
from ringcast import Actor, Node, NodeConfig

class Idle(Actor, name="beside.Idle"):
    pass

async def main(cluster: str) -> None:
    assert not hasattr(NodeConfig(), "weight"), "this is not the release"
    options = dict(listen="127.0.0.1:0", cluster=cluster, secret=Path("secret").read_bytes())
    async with Node(discovery=[], config=NodeConfig(profile="wan", task_slots=0), **options) as node:
        print(node.address, flush=True)
        await asyncio.to_thread(sys.stdin.read)
"""

START = "import asyncio, sys, idle; asyncio.run(idle.main(sys.argv[1]))"


class Heater(Actor, name="beside.Heater"):
    @handler(expose=True)
    async def is_on(self) -> bool:
        return True


class Home(Supervisor, name="beside.Home"):
    def children(self) -> list[ChildSpec]:
        return [ChildSpec(props(Heater), name="heater")]


async def outcome(asker: Node | Client, name: str, parent: str) -> str:
    """Return what the lookup of a heater gives: ``found``, ``absent`` or ``too old``."""
    try:
        heater = await asker.lookup(Heater, name, parent=parent)
    except Unreachable as error:
        if "release before 0.11" not in str(error):
            raise
        return "too old"
    if heater is None:
        return "absent"
    assert await heater.is_on()
    return "found"


async def test_a_lookup_by_parent_is_right_or_names_the_old_node(tmp_path: Path) -> None:
    source = await asyncio.to_thread(extract, RELEASE, tmp_path / "release")
    cluster = new_cluster()
    secret = os.urandom(32)
    (tmp_path / "secret").write_bytes(secret)
    (tmp_path / "idle.py").write_text(PROGRAM)
    environment = os.environ | {"PYTHONPATH": str(source)}
    pipe = asyncio.subprocess.PIPE
    old = await asyncio.create_subprocess_exec(
        sys.executable, "-c", START, cluster, cwd=tmp_path, env=environment, stdin=pipe, stdout=pipe
    )
    try:
        assert old.stdout is not None
        assert old.stdin is not None
        old_address = (await old.stdout.readline()).decode().strip()
        async with Node(
            discovery=[Seeds([old_address])],
            listen="127.0.0.1:0",
            cluster=cluster,
            secret=secret,
            hosts=[__name__],
            config=NodeConfig(profile="wan", task_slots=0),
        ) as node:
            await node.wait_for_members(2, 60)
            paths = [f"/home{number}" for number in range(HOMES)]
            for path in paths:
                await node.spawn(props(Home), name=path.removeprefix("/"), on=Local())
            assert {await outcome(node, "heater", path) for path in paths} <= {"found", "too old"}
            assert {await outcome(node, "fan", path) for path in paths} <= {"absent", "too old"}
            async with Client(old_address, cluster=cluster, secret=secret) as client:
                assert await outcome(client, "heater", paths[0]) == "too old"
                assert await client.lookup(Heater, "heater") is None

            old.stdin.close()
            assert await old.wait() == 0
            assert {await outcome(node, "heater", path) for path in paths} == {"found"}
            assert {await outcome(node, "fan", path) for path in paths} == {"absent"}
    finally:
        if old.returncode is None:
            old.kill()
            await old.wait()
