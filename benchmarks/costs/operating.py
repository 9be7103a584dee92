"""How well `plan` predicts, and how soon `why` and the dashboard answer: ``python -m benchmarks operating``.

Each node is a process. Needs the `test` extra and an idle machine, and exits with 1 if a goal is missed.
"""

import argparse
import asyncio
import itertools
import json
import os
import sys
import uuid
from asyncio.subprocess import PIPE, Process
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, suppress
from tempfile import TemporaryDirectory
from time import monotonic, sleep
from typing import Any

import httpx

from benchmarks.costs.scraping import Figure, judge
from ringcast import Actor, CallError, Node, NodeConfig, run, tell

KEYS, RATE, TURN = 1000, 600, 0.0035
"""The load keeps three loops 70 % busy, so a fourth node changes them by more than the allowed error."""


class Worker(Actor, name="operating:Worker"):
    async def work(self) -> None:
        """Occupy the loop but no core: a plan assumes that each node has a core, and the machine may have two."""
        sleep(TURN)  # noqa: ASYNC251

    async def pid(self) -> int:
        return os.getpid()

    async def relay(self, keys: list[int]) -> None:
        with suppress(CallError):  # a node is killed meanwhile
            await (self.context.ref(Worker, keys[0]).relay(keys[1:]) if keys else asyncio.sleep(20))


async def kill(process: Process) -> None:
    if process.returncode is None:
        process.kill()
    await process.communicate()


class Bench:
    def __init__(self, node: Node, stack: AsyncExitStack) -> None:
        self.node, self.stack = node, stack
        self.processes: dict[str, Process] = {}

    async def start(self, *words: str, **variables: str) -> Process:
        command = [sys.executable, "-m", "ringcast", *words, "--json", f"--cluster={self.node.cluster}"]
        process = await asyncio.create_subprocess_exec(*command, stdout=PIPE, env=os.environ | variables)
        self.stack.push_async_callback(kill, process)
        return process

    async def add_node(self, **variables: str) -> None:
        process = await self.start("up", __name__, f"--seed={self.node.address}", **variables)
        assert process.stdout is not None
        self.processes[json.loads(await process.stdout.readline())["node"]] = process

    async def command(self, *words: str) -> Any:
        process = await self.start(*words, f"--node={self.node.address}")
        return json.loads((await process.communicate())[0])

    async def load(self) -> None:
        began = monotonic()
        for number in itertools.count():
            await tell(self.node.ref(Worker, number % KEYS).work)
            await asyncio.sleep(began + number / RATE - monotonic())

    def owners(self) -> tuple[str, ...]:
        return self.node._classes.owners(self.node._classes.named("operating:Worker"))

    async def plan(self, folder: str) -> AsyncIterator[Figure]:
        load = asyncio.create_task(self.load())
        planned, before = await self.command("plan", "--seconds=4", f"--add-dir={folder}"), self.owners()
        await self.add_node(RINGCAST_DATA_DIR=folder)
        busy = {one["id"]: one["busy"] for one in (await self.command("plan", "--seconds=4"))["nodes"]}
        load.cancel()
        moved = sum(old != new for old, new in zip(before, self.owners(), strict=True)) / len(before)
        yield "plan: error in the keys that move, %", 100 * abs(planned["moves"]["keys"] - moved), 0
        errors = [abs(one["busy_after"] - busy[one["id"]]) for one in planned["nodes"]]
        yield "plan: largest error in a loop's load, % of a loop", 100 * max(errors), 15

    async def why(self) -> AsyncIterator[Figure]:
        first, *rest = {await self.node.ref(Worker, key).pid(): key for key in range(100)}.values()
        await tell(self.node.ref(Worker, first).relay, rest[:2])
        began = monotonic()
        found = await self.command("why", f"Worker[{first}]")
        assert len({one["node"] for one in (found, *found["chain"])}) == 3
        yield "why over three nodes, with Python's start, ms", 1000 * (monotonic() - began), 1000

    async def loss(self) -> AsyncIterator[Figure]:
        """Kill a node just after an event of the page's stream, which is the worst moment."""
        (node, process), url = self.processes.popitem(), f"http://{self.node.http_address}/api/events"
        async with httpx.AsyncClient(trust_env=False) as client, client.stream("GET", url) as response:
            events = (json.loads(line.removeprefix("data:")) async for line in response.aiter_lines() if line)
            await anext(events)
            process.kill()
            began = monotonic()
            while not any(one["node"] == node for one in (await anext(events))["attention"]):
                pass
        yield "the page is told of a killed node after, ms", 1000 * (monotonic() - began), 5000


async def measure(folder: str) -> bool:
    config = NodeConfig(drain_timeout=0.1)
    node = Node(cluster=uuid.uuid4().hex, discovery=[], hosts=[], http="127.0.0.1:0", config=config)
    async with AsyncExitStack() as stack, node, asyncio.timeout(120):
        bench = Bench(node, stack)
        await asyncio.gather(*(bench.add_node() for _ in range(3)))
        return await judge(bench.plan(folder), bench.why(), bench.loss())


def main(arguments: list[str]) -> int:
    argparse.ArgumentParser(prog="python -m benchmarks operating", description=__doc__).parse_args(arguments)
    with TemporaryDirectory() as folder:
        return 0 if run(measure(folder)) else 1
