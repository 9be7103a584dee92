"""A node for any release: ``python drain_node.py CLUSTER STORE FOLDER [SEED ...]``.

It prints its address, and then answers each line of its input, which is a JSON list of a method of `Commands` and its
arguments. At the end of the input it leaves. A step runs until the file ``go`` exists in the folder.
"""

from __future__ import annotations

import asyncio
import json
import sys
from pathlib import Path

import ringcast
from ringcast import DurableActor, Node, NodeConfig, Seeds, handler, start, tell


async def wait_for_go() -> None:
    folder = Path(sys.argv[3])
    with (folder / "steps").open("a") as steps:
        steps.write("begun\n")
    while not (folder / "go").exists():  # noqa: ASYNC110
        await asyncio.sleep(0.1)


class Report(DurableActor[list[int]], name="drain.Report"):
    def initial_state(self) -> list[int]:
        return []

    @handler(resumable=True)
    async def build(self) -> None:
        await self.context.step("render", wait_for_go, timeout=300)

    async def note(self, number: int) -> None:
        self.state.append(number)

    async def notes(self) -> list[int]:
        return self.state


class Commands:
    def __init__(self, node: Node) -> None:
        self._node = node

    async def build(self, count: int) -> list[int]:
        """Start a workflow on each of some actors of this node, and return their keys."""
        node = self._node
        keys = [key for key in range(30 * count) if (await node.locate(node.ref(Report, key))).id == node.id][:count]
        for key in keys:
            await start(node.ref(Report, key).build)
        return keys

    async def note(self, keys: list[int], numbers: list[int]) -> None:
        for key in keys:
            for number in numbers:
                await tell(self._node.ref(Report, key).note, number)

    async def notes(self, keys: list[int]) -> list[list[int]]:
        return [await self._node.ref(Report, key).notes() for key in keys]

    async def members(self) -> list[int]:
        """Return the number of members, and of those that are leaving."""
        members = self._node.members
        return [len(members), sum(member.leaving for member in members)]

    async def closed_partitions(self) -> int:
        return int(self._node.stats()["partitions_opening"])


async def main(cluster: str, store: str, _folder: str, *seeds: str) -> None:
    config = NodeConfig(profile="wan", task_slots=0, job_workers=0, drain_timeout=300, ask_timeout=120)
    discovery = [Seeds(list(seeds))] if seeds else []
    async with Node(cluster=cluster, discovery=discovery, store=store, listen="127.0.0.1:0", config=config) as node:
        await node.wait_for_members(1 + len(seeds))
        print(json.dumps(node.address), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, *args = json.loads(line)
            print(json.dumps(await getattr(Commands(node), name)(*args)), flush=True)


if __name__ == "__main__":
    assert Path(ringcast.__file__).resolve().is_relative_to(Path.cwd()), "the node must run the code of its release"
    asyncio.run(main(*sys.argv[1:]))
