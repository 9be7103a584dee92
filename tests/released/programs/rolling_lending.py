"""Upgrade and roll back a lab whose hub has the only store, under calls that may not fail.

    python rolling_lending.py OLD NEW     two checkouts

`Count` is placed on the hub, and `Spread` on the workers, which borrow the hub's file. So each version lends to both, and
borrows from both. All nodes behave as if they listened on a network address.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import sys
import tempfile
import uuid
from asyncio.subprocess import PIPE
from pathlib import Path
from unittest import mock

from rolling import Process

import ringcast
from ringcast import DurableActor, Labels, Node, NodeConfig, Seeds
from ringcast.runtime.node.options import Options


class Count(DurableActor[int], name="lending.Count", placement=Labels(kind="hub")):
    async def add(self) -> int:
        self.state += 1
        return self.state


class Spread(DurableActor[int], name="lending.Spread", placement=Labels(kind="worker")):
    async def add(self) -> int:
        self.state += 1
        return self.state


async def visit(node: Node) -> None:
    """A count that skips or repeats is a failure. There are enough keys for each worker to own some."""
    file = Path("count")
    expected = int(file.read_text()) + 1 if file.exists() else 1
    refs = [node.ref(Count, 0), *(node.ref(Spread, key) for key in range(20))]
    found = await asyncio.gather(*(ref.add() for ref in refs))
    assert set(found) == {expected}, f"expected {expected}, found {found}"
    file.write_text(str(expected))


async def serve(name: str, *seeds: str) -> None:
    stop, orders, loop = asyncio.Event(), asyncio.Queue[list[str]](), asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, stop.set)
    loop.add_reader(0, lambda: orders.put_nowait(os.read(0, 999).decode().split() or os._exit(1)))  # ends with its parent

    async def obey() -> None:
        while names := await orders.get():
            while {member.labels["name"] for member in node.members} != set(names):
                await asyncio.sleep(0.02)
            await visit(node)
            print("tried", flush=True)

    version, kind, _ = name.split("-")
    options = {"discovery": [Seeds(seeds)], "bootstrap": "join"} if seeds else {"discovery": []}
    options |= {"store": "sqlite:///lab.db"} if kind == "hub" else {}
    options |= {"labels": {"name": name, "version": version, "kind": kind}, "secret": Path("secret")}
    config = NodeConfig(profile="wan", handshake_timeout=15, ask_timeout=10, task_slots=0)
    with mock.patch.object(Options, "is_local", False):
        async with asyncio.TaskGroup() as group, Node(listen="127.0.0.1:0", config=config, **options) as node:
            obeying = group.create_task(obey())
            print("ready", node.address, ringcast.__file__, flush=True)
            await stop.wait()
            obeying.cancel()
    print("done", flush=True)


async def roll(checkouts: dict[str, str], folder: str, started: list[Process]) -> None:
    cluster, running = f"lending-{uuid.uuid4().hex[:8]}", dict[str, Process]()

    def environment(version: str) -> dict[str, str]:
        return os.environ | {"PYTHONPATH": f"{checkouts[version]}:{Path(__file__).parent}", "PYTHONSAFEPATH": "1", "RINGCAST_CLUSTER": cluster}

    async def replace(machine: str, version: str) -> None:
        if machine in running:
            await running.pop(machine).end()
        name = f"{version}-{'hub' if machine == 'hub' else 'worker'}-{len(started)}"
        words = [sys.executable, __file__, name, *(one.address for one in running.values())]
        started.append(node := Process(name, await asyncio.create_subprocess_exec(*words, env=environment(version), cwd=folder, stdin=PIPE, stdout=PIPE)))
        node.address, _, code = (await node.says("ready")).partition(" ")
        assert Path(code).resolve().is_relative_to(Path(checkouts[version]).resolve()), f"{name} runs {code}"
        running[machine] = node

    words = [sys.executable, "-m", "ringcast", "secret", "new", "secret"]
    await (await asyncio.create_subprocess_exec(*words, env=environment("old"), cwd=folder, stdout=asyncio.subprocess.DEVNULL)).wait()
    for machine in ("hub", "desk", "tower"):
        await replace(machine, "old")
    for step in ("desk new", "hub new", "tower new", "desk old", "hub old", "tower old"):
        await replace(*step.split())
        for node in running.values():
            await node.tries(list(running.values()))
    for node in running.values():
        await node.end()


async def main(old: str, new: str) -> None:
    started: list[Process] = []
    with tempfile.TemporaryDirectory() as folder:
        try:
            await roll({"old": os.path.abspath(old), "new": os.path.abspath(new)}, folder, started)
        finally:
            for node in started:
                with contextlib.suppress(ProcessLookupError):
                    node.process.kill()
            await asyncio.gather(*(node.process.wait() for node in started))


if __name__ == "__main__":
    asyncio.run((serve if sys.argv[1].startswith(("old-", "new-")) else main)(*sys.argv[1:]))
