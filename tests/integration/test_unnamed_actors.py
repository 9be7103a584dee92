"""Unnamed actors on real processes: generated trees under kills, also beside the release before, and scripts."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import sys
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

from ringcast import TEMPORARY, ActorStopped, Labels, Node, NodeConfig, props
from tests.released.check import RELEASES, extract
from tests.simulation.trees import twigs
from tests.simulation.trees.twigs import TwigCensus
from tests.simulation.trees.unnamed import Orchard

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[2]
PATIENCE = 60.0

SCRIPT = """
import asyncio, sys
from ringcast import TEMPORARY, Node, Seeds, props
from twigs import Twig

async def main():
    async with Node(cluster=sys.argv[1], discovery=[Seeds([sys.argv[2]])], listen="127.0.0.1:0") as node:
        await node.spawn(props(Twig, 1), name="kept")
        for restart in ({}, {"restart": TEMPORARY}):
            await (await node.spawn(props(Twig, 2), **restart)).node()
        await (await node.pool(props(Twig, 3), size=2)).node()
        print("spawned", flush=True)
        await asyncio.to_thread(sys.stdin.readline)

asyncio.run(main())
"""


class TwigHost(NamedTuple):
    process: asyncio.subprocess.Process
    first_word: str


@asynccontextmanager
async def running(folder: Path, source: Path, *arguments: str) -> AsyncIterator[TwigHost]:
    """Run a program with the ringcast of `source`, until it has printed a line. Kill it afterwards."""
    shutil.copy(twigs.__file__, folder)
    environment = os.environ | {"PYTHONPATH": str(source), "RINGCAST_LOG": "critical"}
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        sys.executable, *arguments, cwd=folder, env=environment, stdin=pipe, stdout=pipe
    )
    try:
        assert process.stdout is not None
        first_word, *_ = (await process.stdout.readline()).decode().split()
        yield TwigHost(process, first_word)
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


def first_node(cluster: str) -> Node:
    config = NodeConfig(task_slots=0, job_workers=0)
    hosts = [twigs.__name__]
    return Node(cluster=cluster, discovery=[], listen="127.0.0.1:0", labels={"at": "a"}, hosts=hosts, config=config)


async def until_it_holds(check: Callable[[], Awaitable[object]]) -> None:
    deadline = asyncio.get_running_loop().time() + PATIENCE
    while True:
        try:
            await check()
        except AssertionError, ActorStopped:  # A twig may end during the check, because its parent moves.
            if asyncio.get_running_loop().time() > deadline:
                raise
            await asyncio.sleep(0.5)
        else:
            return


@pytest.mark.parametrize("old_labels", ["", "bd"])
@pytest.mark.parametrize("seed", range(1))
async def test_generated_trees_leave_no_orphan(tmp_path: Path, old_labels: str, seed: int) -> None:
    release = await asyncio.to_thread(extract, RELEASES[-1], tmp_path / "release") if old_labels else ROOT
    cluster = f"twigs-{uuid.uuid4().hex[:8]}"
    async with first_node(cluster) as node, AsyncExitStack() as stack:

        async def start(label: str) -> TwigHost:
            source = release if label in old_labels else ROOT
            main = "import asyncio, sys, twigs; asyncio.run(twigs.serve(*sys.argv[1:]))"
            return await stack.enter_async_context(running(tmp_path, source, "-c", main, cluster, label, node.address))

        async def has_members() -> None:
            assert {member.id for member in node.members} == {node.id, *(host.first_word for host in hosts.values())}

        hosts = {label: await start(label) for label in "bcd"}
        await until_it_holds(has_members)
        orchard = Orchard(node, Random(seed), [])
        await stack.enter_async_context(orchard.watches)
        await orchard.plant()
        for label, ending in (("c", signal.SIGKILL), ("b", signal.SIGKILL), ("d", signal.SIGTERM)):
            for _ in range(4):
                await orchard.change(6)
            orchard.has_fault(hosts[label].first_word)
            hosts[label].process.send_signal(ending)
            await hosts[label].process.wait()
            hosts[label] = await start(label)
            await until_it_holds(has_members)
            await until_it_holds(orchard.compare)
        await orchard.fell()

        async def is_empty() -> None:
            assert await orchard.compare() == 0

        await until_it_holds(is_empty)


@pytest.mark.parametrize("is_killed", [False, True])
async def test_a_script_leaves_only_its_named_actors_behind(tmp_path: Path, is_killed: bool) -> None:
    cluster = f"twigs-{uuid.uuid4().hex[:8]}"
    async with first_node(cluster) as node:
        census = await node.spawn(props(TwigCensus), restart=TEMPORARY, on=Labels(at="a"))

        async def has(*numbers: int) -> None:
            assert sorted(number for number, _ in (await census.living()).values()) == [*numbers]

        async with running(tmp_path, ROOT, "-c", SCRIPT, cluster, node.address) as script:
            await until_it_holds(lambda: has(1, 2, 2, 3, 3))
            if not is_killed:
                await script.process.communicate(b"\n")
        await until_it_holds(lambda: has(1))
