"""Take a cluster with a limited node from one version of ringcast to another, and all the way back, under calls that may not fail.

    python rolling_limited.py OLD NEW     two checkouts

Two full members host durable actors. The limited node has a credential that OLD has issued, and no store. It counts all the time, and
hosts a sensor. First the members are replaced, and then the limited node; on the way back, the same. So each version of it runs beside
each version of the members, and beside both.

After each change, it must be refused what its credential does not allow, by each member. Each member calls the sensor, spawns
an actor on each member, and lets a workflow's child end, whose parent has waited through the change. Each step waits for progress and not for a time.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
import subprocess
import sys
import tempfile
import uuid
from asyncio.subprocess import PIPE
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from rolling import PATIENCE, Process
from rolling_sensor import Sensor

import ringcast
from ringcast import NOT_SENT, Actor, CallError, DurableActor, Labels, Node, NodeConfig, NotAllowed, RunHandle, Seeds, handler, props, start, using

KEYS = 40
STEPS = "+new", "-", "+new", "-", "new", "+old", "-", "+old", "-", "old"
"""A member of a version joins, the oldest member leaves, or the limited node is replaced."""


class Count(DurableActor[int], name="limited.Count"):
    async def add(self) -> int:
        self.state += 1
        return self.state


class Vault(Actor, name="limited.Vault"):
    async def open(self) -> str:
        return "gold"


class Child(DurableActor[int], name="limited.Child"):
    async def release(self) -> None:
        self.state += 1

    @handler(resumable=True)
    async def work(self) -> int:
        return await self.context.until(lambda: self.state, name="wait")


class Parent(DurableActor[None], name="limited.Parent"):
    @handler(resumable=True)
    async def plan(self) -> int:
        return await self.context.step("child", self.context.ref(Child, self.context.key).work)


def same(found: object, expected: object, what: str) -> None:
    assert found == expected, f"{what}: expected {expected!r}, found {found!r}"


async def surely(call: Callable[[], Awaitable[Any]]) -> Any:
    """Repeat only what has certainly not been executed."""
    async with asyncio.timeout(PATIENCE):
        while True:
            try:
                return await call()
            except CallError as error:
                if error.certainty is not NOT_SENT or isinstance(error, NotAllowed):
                    raise
                await asyncio.sleep(0.05)


class Limited:
    def __init__(self, node: Node) -> None:
        self.node, self.calls = node, 0

    async def work(self, stop: asyncio.Event) -> str:
        """A count that skips or repeats is a failure. It goes on from that of the limited node before."""
        file = Path("calls")
        self.calls = first = int(file.read_text()) if file.exists() else 0
        while not stop.is_set():
            counter = using(self.node.ref(Count, self.calls % KEYS), idempotency_key=str(self.calls))
            same(await surely(counter.add), self.calls // KEYS + 1, f"the count of call {self.calls}")
            self.calls += 1
            await asyncio.sleep(0.01)
        file.write_text(str(self.calls))
        return str(self.calls - first)

    async def visit(self, names: list[str]) -> None:
        enough, untried = self.calls + KEYS, {name for name in names if "limited" not in name}
        for key in itertools.takewhile(lambda _: untried, itertools.count()):
            untried.discard((await self.node.locate(vault := self.node.ref(Vault, key))).labels["name"])
            [refusal] = await asyncio.gather(surely(vault.open), return_exceptions=True)
            same(type(refusal), NotAllowed, f"a call that the credential does not allow, {refusal!r}")
        while self.calls <= enough:
            await asyncio.sleep(0.02)


class Member:
    def __init__(self, node: Node) -> None:
        self.node = node

    async def work(self, stop: asyncio.Event) -> str:
        await stop.wait()
        return ""

    async def visit(self, names: list[str]) -> None:
        node = self.node
        same(await surely(node.ref(Sensor, 1).measure), next(name for name in names if "limited" in name), "the sensor's node")
        for name in [name for name in names if "limited" not in name]:
            vault = await node.spawn(props(Vault), on=Labels(name=name))
            same(await vault.open(), "gold", "a spawned actor")
            await node.stop(vault)
        number = await node.ref(Count, "parents").add()  # the members take turns
        await start(using(node.ref(Parent, number + 2), idempotency_key="k").plan)
        if number > 2:
            await node.ref(Child, number).release()
            same(await RunHandle(node.ref(Parent, number).plan, "k").result(PATIENCE), 1, "the result of a parent that has waited")


async def serve(name: str, *seeds: str) -> None:
    stop, orders, loop = asyncio.Event(), asyncio.Queue[list[str]](), asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, stop.set)
    loop.add_reader(0, lambda: orders.put_nowait(os.read(0, 999).decode().split() or os._exit(1)))  # ends with its parent

    async def obey() -> None:
        while names := await orders.get():
            while {member.labels["name"] for member in node.members} != set(names):
                await asyncio.sleep(0.02)
            await role.visit(names)
            print("tried", flush=True)

    if "limited" in name:
        options = {"secret": Path("credential"), "hosts": ["rolling_sensor"]}
    else:
        options = {"secret": Path("secret"), "hosts": ["__main__"], "store": "sqlite:///store.sqlite"}
    config = NodeConfig(profile="wan", handshake_timeout=15, store_timeout=20, ask_timeout=60, task_slots=0)
    joining = {"discovery": [Seeds(seeds)], "bootstrap": "join"} if seeds else {"discovery": []}
    async with asyncio.TaskGroup() as group, Node(listen="127.0.0.1:0", labels={"name": name}, config=config, **joining, **options) as node:
        role = Limited(node) if "limited" in name else Member(node)
        obeying = group.create_task(obey())
        print("ready", node.address, ringcast.__file__, flush=True)
        said = await role.work(stop)
        obeying.cancel()
    print("done", said, flush=True)


async def roll(checkouts: dict[str, str], folder: str, started: list[Process]) -> None:
    cluster, members, calls = f"limited-{uuid.uuid4().hex[:8]}", list[Process](), []

    def environment(version: str) -> dict[str, str]:
        return os.environ | {"PYTHONPATH": f"{checkouts[version]}:{Path(__file__).parent}", "PYTHONSAFEPATH": "1", "RINGCAST_CLUSTER": cluster}

    async def add(version: str, kind: str) -> Process:
        words = [sys.executable, __file__, name := f"{version}-{kind}-{len(started)}", *(one.address for one in members)]
        started.append(node := Process(name, await asyncio.create_subprocess_exec(*words, env=environment(version), cwd=folder, stdin=PIPE, stdout=PIPE)))
        node.address, _, code = (await node.says("ready")).partition(" ")
        assert Path(code).resolve().is_relative_to(Path(checkouts[version]).resolve()), f"{name} runs {code}"
        return node

    for line in ("new secret", "issue --role node --name sensor --allow limited.Count.add --secret secret --out credential"):
        subprocess.run([sys.executable, "-m", "ringcast", "secret", *line.split()], env=environment("old"), cwd=folder, check=True, stdout=subprocess.DEVNULL)
    for _ in range(2):
        members.append(await add("old", "member"))
    limited = await add("old", "limited")
    for step in ("", *STEPS):
        if step == "-":
            await members.pop(0).end()
        elif step.startswith("+"):
            members.append(await add(step[1:], "member"))
        elif step:
            calls.append(await limited.end())
            limited = await add(step, "limited")
        for node in (limited, *members):
            await node.tries([limited, *members])
    calls.append(await limited.end())
    for node in members:
        await node.end()
    print("calls of an old, a new and an old limited node:", ", ".join(calls))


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
