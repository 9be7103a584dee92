"""A real node that is two releases old is refused, with an error that names both versions and the way out.

    python window.py TOO_OLD BEFORE NEW NUMBER     three checkouts, and the number of the release of NEW

It joins a new node, a new node joins it, and a new node joins a cluster in which it runs beside the release before. In each case the
node that joins gets the error, and the others go on without it. If voters of the release before admit it, a new member stops instead.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import re
import sys
import tempfile
import uuid
from asyncio.subprocess import PIPE
from pathlib import Path

from rolling import Process

import ringcast
from ringcast import Actor, ConfigError, Node, NodeConfig, Seeds


class Echo(Actor, name="window.Echo"):
    async def say(self, value: object) -> object:
        return value


async def serve(name: str, *seeds: str) -> None:
    orders, loop = asyncio.Queue[list[str]](), asyncio.get_running_loop()
    loop.add_reader(0, lambda: orders.put_nowait(os.read(0, 999).decode().split() or os._exit(1)))  # ends with its parent

    async def obey() -> None:
        while names := await orders.get():
            while {member.labels["name"] for member in node.members} != set(names):
                await asyncio.sleep(0.02)
            assert [await node.ref(Echo, key).say(key) for key in range(20)] == [*range(20)]
            print("tried", flush=True)

    config = NodeConfig(profile="wan", handshake_timeout=15, ask_timeout=60, task_slots=0)
    joining = {"discovery": [Seeds(seeds)], "bootstrap": "join"} if seeds else {"discovery": []}
    hosts = [] if name.endswith("guest") else ["__main__"]  # a node that hosts nothing has no vote
    try:
        async with Node(listen="127.0.0.1:0", labels={"name": name}, hosts=hosts, config=config, **joining) as node:
            print("ready", node.address, ringcast.__file__, flush=True)
            obeying = asyncio.create_task(obey())
            await node.serve_forever()
    except ConfigError as error:
        print("refused", " ".join(str(error).split()), flush=True)


async def main(too_old: str, before: str, new: str, number: str) -> None:
    checkouts, started = {"old": too_old, "before": before, "new": new}, list[Process]()

    async def launch(name: str, cluster: str, *others: Process) -> Process:
        checkout = os.path.abspath(checkouts[name.partition("-")[0]])
        env = os.environ | {"PYTHONPATH": f"{checkout}:{Path(__file__).parent}", "PYTHONSAFEPATH": "1", "RINGCAST_CLUSTER": cluster, "RINGCAST_LOG": "critical"}
        words = [sys.executable, __file__, "serve", name, *(one.address for one in others)]
        started.append(node := Process(name, await asyncio.create_subprocess_exec(*words, env=env, cwd=folder, stdin=PIPE, stdout=PIPE)))
        return node

    async def add(name: str, cluster: str, *others: Process) -> Process:
        node = await launch(name, cluster, *others)
        node.address, _, code = (await node.says("ready")).partition(" ")
        assert Path(code).resolve().is_relative_to(Path(checkouts[name.partition("-")[0]]).resolve()), f"{name} runs {code}"
        return node

    async def is_refused(node: Process, error: str, others: list[Process]) -> None:
        wanted = (rf"\b0\.{int(number) - 2}\b", rf"\b0\.{number}\b", "one release at a time", "stop all nodes")
        assert all(re.search(one, error) for one in wanted), f"the error of {node.name} lacks one of {wanted}: {error}"
        print(f"{node.name} beside {' and '.join(one.name for one in others)}: {error}")
        for other in others:
            await other.tries(others)

    async def joins(last: str, *names: str) -> None:
        cluster, members = f"window-{uuid.uuid4().hex[:8]}", list[Process]()
        for name in names:
            members.append(await add(name, cluster, *members))
        node = await launch(last, cluster, members[0])
        await is_refused(node, await node.says("refused"), members)

    async def joins_old_voters() -> None:
        voters = [await add("before-0", cluster := f"window-{uuid.uuid4().hex[:8]}")]
        voters += await asyncio.gather(*(add(f"before-{number}", cluster, *voters) for number in (1, 2)))
        guest = await add("new-guest", cluster, *voters)
        await guest.tries([*voters, guest])
        old = await launch("old", cluster, voters[0])
        word, _, error = (await old.says("")).partition(" ")
        if word == "refused":  # it has asked the new member too
            await is_refused(old, error, [*voters, guest])
        else:
            await is_refused(guest, await guest.says("refused"), [*voters, old])

    with tempfile.TemporaryDirectory() as folder:
        try:
            await joins("old", "new")
            await joins("new", "old")
            await joins("new", "before", "old")
            await joins_old_voters()
        finally:
            for node in started:
                with contextlib.suppress(ProcessLookupError):
                    node.process.kill()
            await asyncio.gather(*(node.process.wait() for node in started))


if __name__ == "__main__":
    asyncio.run(serve(*sys.argv[2:]) if sys.argv[1] == "serve" else main(*sys.argv[1:]))
