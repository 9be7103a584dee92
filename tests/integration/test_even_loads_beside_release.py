"""A real node of release 0.7 joins 17 hosts with ``even_loads``, and leaves again. No key ever has two owners.

Each activation holds a lock on its key's file, so a second owner in any process would find the file locked.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import os
import sys
from collections.abc import AsyncGenerator, Callable
from pathlib import Path
from typing import Any

import pytest

from ringcast import Node, NodeConfig, Seeds
from ringcast.discovery.partitions.ring import HashRing, key_hash, partition_of
from tests.released.check import extract

pytestmark = pytest.mark.slow

HOSTS = 17
NAME = "even.Holder"
SECRET = os.urandom(32)

PROGRAM = f"""
import asyncio, fcntl, os, sys
from ringcast import Actor, Node, NodeConfig, Seeds

class Holder(Actor, name={NAME!r}, idle_after=None):
    async def on_start(self) -> None:
        self.file = open(f"{{os.environ['LOCKS']}}/{{self.context.key}}.lock", "w")
        try:
            fcntl.flock(self.file, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            open(f"{{os.environ['LOCKS']}}/{{self.context.key}}.twice", "w").close()

    async def where(self) -> str:
        return self.context.node_id

    async def on_stop(self, reason: str) -> None:
        await asyncio.sleep(0.2)
        self.file.close()

async def main() -> None:
    assert not hasattr(NodeConfig(), "even_loads")
    options = dict(listen="127.0.0.1:0", cluster="even", secret={SECRET!r}, config=NodeConfig(profile="wan"))
    async with Node(discovery=[Seeds([sys.argv[1]])], **options) as node:
        print(node.id, flush=True)
        while keys := (await asyncio.to_thread(sys.stdin.readline)).split():
            print(*await asyncio.gather(*(node.ref(Holder, int(key)).where() for key in keys)), flush=True)

if __name__ == "__main__":
    asyncio.run(main())
"""


def partition(key: int) -> int:
    return partition_of(key_hash(NAME, key))


def disputed_keys(ring: HashRing) -> list[int]:
    """Return keys whose owner depends on the setting."""
    return [key for key in range(2000) if ring.owners[partition(key)] != ring.bounded_owners[partition(key)]]


async def until(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110
        await asyncio.sleep(0.1)


@contextlib.asynccontextmanager
async def released_node(program: Path, source: Path, seed: str) -> AsyncGenerator[asyncio.subprocess.Process]:
    """Run a node of the release, which leaves when its input ends."""
    pipe = asyncio.subprocess.PIPE
    environment = os.environ | {"PYTHONPATH": str(source)}
    process = await asyncio.create_subprocess_exec(
        sys.executable, program, seed, cwd=source, env=environment, stdin=pipe, stdout=pipe
    )
    assert process.stdin is not None
    try:
        yield process
        process.stdin.close()
        assert await process.wait() == 0
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()


async def test_a_node_of_release_0_7_joins_and_leaves(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("LOCKS", str(tmp_path))
    source = await asyncio.to_thread(extract, "8e773a15", tmp_path / "release")
    (program := tmp_path / "holders.py").write_text(PROGRAM)
    monkeypatch.syspath_prepend(tmp_path)  # pyright: ignore[reportUnknownMemberType]
    holder: Any = importlib.import_module("holders").Holder
    config = NodeConfig(profile="wan", even_loads=True, task_slots=0, ask_timeout=120)
    nodes: list[Node] = []
    keys = list(range(50))

    async def owners_by_calls() -> list[str]:
        return list(await asyncio.gather(*(nodes[0].ref(holder, key).where() for key in keys)))

    async def keep_calling() -> None:
        while True:
            await owners_by_calls()
            await asyncio.sleep(0.05)

    async with contextlib.AsyncExitStack() as stack:
        # A ring of this size may be even by chance, and would show nothing.
        while len(nodes) < HOSTS or not disputed_keys(HashRing([node.id for node in nodes])):
            discovery = [Seeds([nodes[0].address])] if nodes else []
            node = Node(
                discovery=discovery,
                listen="127.0.0.1:0",
                cluster="even",
                secret=SECRET,
                config=config,
                hosts=["holders"],
            )
            nodes.append(await stack.enter_async_context(node))
        await until(lambda: all(len(node.members) == len(nodes) for node in nodes))
        ring = HashRing([node.id for node in nodes])
        keys += disputed_keys(ring)
        even = [ring.bounded_owners[partition(key)] for key in keys]
        assert await owners_by_calls() == even

        async with asyncio.TaskGroup() as group:
            calling = group.create_task(keep_calling())
            async with released_node(program, source, nodes[0].address) as process:
                assert process.stdin is not None
                assert process.stdout is not None
                mixed = HashRing([*ring.nodes, (await process.stdout.readline()).decode().strip()])
                await until(lambda: all(len(node.members) == len(mixed.nodes) for node in nodes))
                keys += disputed_keys(mixed)
                plain = [mixed.owners[partition(key)] for key in keys]
                process.stdin.write(" ".join(map(str, keys)).encode() + b"\n")
                assert (await process.stdout.readline()).decode().split() == plain
                assert await owners_by_calls() == plain
            await until(lambda: all(len(node.members) == len(nodes) for node in nodes))
            assert await owners_by_calls() == [ring.bounded_owners[partition(key)] for key in keys]
            calling.cancel()
        assert [node.stats()["membership_fences"] for node in nodes] == [0] * len(nodes)
    assert [name for name in os.listdir(tmp_path) if name.endswith(".twice")] == []
