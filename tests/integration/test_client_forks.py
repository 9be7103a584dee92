"""A client in a process that forks: the child leaves its parent's connection alone, and can have one of its own."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import uuid
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

PROGRAM = """
import asyncio, json, os

from ringcast import Actor, Client, Node, RingcastError


class Page(Actor, expose=True, name="test.ClientsPage"):
    def __init__(self) -> None:
        self.hits = 0

    async def hit(self) -> int:
        self.hits += 1
        return self.hits


async def child(client, early, page) -> list[object]:
    said = []
    try:
        await page.hit()
    except RingcastError as error:
        said.append(str(error))
    await client.close()
    async with early:
        said.append(await early.ref(Page, "front").hit())
    return said


async def main() -> None:
    async with Node(discovery=[]) as node:
        early = Client([node.address], cluster=node.cluster)
        async with Client([node.address], cluster=node.cluster) as client:
            page = client.ref(Page, "front")
            hits = [await page.hit()]
            reading, writing = os.pipe()
            if not os.fork():
                try:
                    os.write(writing, json.dumps(asyncio.run(child(client, early, page))).encode())
                finally:
                    os._exit(0)
            os.close(writing)
            said = json.loads(await asyncio.to_thread(os.read, reading, 10_000))
            print(json.dumps([said, [*hits, await page.hit()]]))


asyncio.run(main())
"""


def test_a_forked_child_leaves_the_client_of_its_parent_alone(tmp_path: Path) -> None:
    environment = {name: value for name, value in os.environ.items() if not name.startswith("RINGCAST_")}
    environment |= {"RINGCAST_CLUSTER": f"forks-{uuid.uuid4().hex[:12]}", "RINGCAST_LOG": "error"}
    environment |= {"PYTHONPATH": str(Path(__file__).parents[2]), "PYTHONWARNINGS": "ignore"}
    program = tmp_path / "program.py"
    program.write_text(PROGRAM)
    done = subprocess.run([sys.executable, program], env=environment, capture_output=True, timeout=40, check=False)
    assert done.returncode == 0, done.stderr.decode()
    (refusal, of_its_own), hits = json.loads(done.stdout)
    assert "was forked from that: make a new Client here" in refusal
    assert (of_its_own, hits) == (2, [1, 3])
