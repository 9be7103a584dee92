"""A cluster of real processes rolls from release 0.10 to this code and back. All members always agree on the owners.

That concerns weights, and the shared objects of a node that only makes calls. Each activation locks its key's file, so
a second owner in any process would find that locked.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from tests.released.check import extract

pytestmark = pytest.mark.slow

RELEASE = "b5a3f9ac"
QUEUES = 12

PROGRAM = f"""
import asyncio, fcntl, json, sys
from ringcast import Actor, Node, NodeConfig, Seeds

class Holder(Actor, name="rolling.Holder", idle_after=None):
    async def on_start(self) -> None:
        self.file = open(f"{{self.context.key}}.lock", "w")
        try:
            fcntl.flock(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            open(f"{{self.context.key}}.twice", "w").close()

    async def where(self) -> str:
        return self.context.node_id

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.1)
        self.file.close()

async def describe(node: Node, members: int, round: int, puts: bool) -> dict:
    while len(node.members) != members or any(member.leaving for member in node.members):
        await asyncio.sleep(0.05)
    queues = [node.queue(f"{{round}} {{number}}", int, durable=False) for number in range({QUEUES})]
    for queue in queues if puts else ():
        await queue.put(1)
    classes = node._host.classes
    return dict(
        owners=await asyncio.gather(*(node.ref(Holder, key).where() for key in range(150))),
        located=[(await node.locate(node.ref(Holder, key))).id for key in range(150)],
        waiting=[await queue.waiting() for queue in queues],
        shared_hosts=classes.groups.hosts(classes.view)["ringcast:"],
    )

async def main(is_released: bool, weight: float | None, seeds: list[str]) -> None:
    assert hasattr(NodeConfig(), "weight") != is_released
    options = dict(listen="127.0.0.1:0", cluster="rolling", secret={os.urandom(32)!r})
    config = dict(profile="wan", task_slots=0, ask_timeout=120)
    if weight is None:
        options["hosts"] = []
    elif not is_released:
        config["weight"] = weight
    async with Node(discovery=[Seeds(seeds)] if seeds else [], config=NodeConfig(**config), **options) as node:
        print(json.dumps([node.id, node.address]), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await describe(node, *json.loads(line))), flush=True)
"""

START = "import asyncio, json, sys, holders; asyncio.run(holders.main(*json.loads(sys.argv[1])))"
"""Imports the program, so that its class is hosted by name."""


class NodeProcess:
    """A node that answers each line of its input, and leaves when that ends."""

    id: str
    address: str

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    async def read(self) -> Any:
        assert self._process.stdout is not None
        return json.loads(await self._process.stdout.readline())

    async def describe(self, members: int, round: int, *, puts: bool) -> dict[str, list[Any]]:
        assert self._process.stdin is not None
        self._process.stdin.write(json.dumps([members, round, puts]).encode() + b"\n")
        return await self.read()

    async def leave(self) -> None:
        assert self._process.stdin is not None
        self._process.stdin.close()
        assert await self._process.wait() == 0

    async def kill(self) -> None:
        if self._process.returncode is None:
            self._process.kill()
            await self._process.wait()


async def test_a_cluster_rolls_forwards_and_back(tmp_path: Path) -> None:
    source = await asyncio.to_thread(extract, RELEASE, tmp_path / "release")
    (tmp_path / "holders.py").write_text(PROGRAM)
    weights = {"desktop": 9, "board": 1, "laptop": None}
    nodes: dict[str, NodeProcess] = {}
    released: set[str] = set()

    async def start(name: str) -> None:
        environment = os.environ | ({"PYTHONPATH": str(source)} if name in released else {})
        arguments = json.dumps([name in released, weights[name], [node.address for node in nodes.values()]])
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(
            sys.executable, "-c", START, arguments, cwd=tmp_path, env=environment, stdin=pipe, stdout=pipe
        )
        node = nodes[name] = NodeProcess(process)
        stack.push_async_callback(node.kill)
        node.id, node.address = await node.read()

    async def check(round: int) -> None:
        # The laptop puts an item into each queue. A node that assumed another owner would not find that.
        first = await nodes["laptop"].describe(len(nodes), round, puts=True)
        for node in nodes.values():
            assert await node.describe(len(nodes), round, puts=False) == first
        assert first["waiting"] == [1] * QUEUES
        assert first["owners"] == first["located"]
        assert (nodes["laptop"].id in first["shared_hosts"]) == bool(released)
        share = Counter(first["owners"])[nodes["desktop"].id] / len(first["owners"])
        assert 0.27 < share < 0.73 if released else share > 0.75

    async with contextlib.AsyncExitStack() as stack:
        released.update(weights)
        for name in weights:
            await start(name)
        await check(0)
        # Forwards, the last old member is a host. Back, the first old one only makes calls.
        for round, name in enumerate(["desktop", "laptop", "board", "laptop", "desktop", "board"], 1):
            await nodes.pop(name).leave()
            released ^= {name}
            await start(name)
            await check(round)
        for node in nodes.values():
            await node.leave()
    assert [name for name in os.listdir(tmp_path) if name.endswith(".twice")] == []
