"""Isolated actors whose classes no process can import: those of a script or a notebook. Also beside a node of 0.12."""

from __future__ import annotations

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from ringcast import Actor, Node, NodeConfig, Seeds, props
from tests.integration.isolation.test_scripts_that_call_out import output_of
from tests.integration.isolation.upgraded import Upgraded
from tests.released.check import RELEASES, extract
from tests.unit.runtime.places import new_cluster

pytestmark = pytest.mark.slow

SCRIPT = """
import asyncio, enum, os, threading
from contextvars import ContextVar
from dataclasses import dataclass

import numpy as np

from ringcast import Actor, Node, NodeConfig, Ref, props, run, tell

tenant = ContextVar("tenant", default="nobody")
loaded = {}

class Mode(enum.Enum):
    FAST = 1

@dataclass
class Batch:
    rows: int
    mode: Mode = Mode.FAST

class Diverged(Exception):
    pass

class Server(Actor):
    async def rows(self, batch: Batch):
        for row in range(batch.rows):
            yield row

    async def who(self):
        return self.context.me

class Stranger(Server):
    pass

class Base(Actor, isolated=True, restart_on=(Diverged,)):
    async def on_start(self):
        loaded["model"] = threading.Lock()  # It cannot be pickled.
        self.steps = await self.context.last_checkpoint(0)

class Learner(Base):
    def __init__(self, batch: Batch = Batch(0)):
        self.batch = batch
        self.server = self.context.ref(Server, "main")

    async def on_start(self):
        await super().on_start()

    async def step(self, batch: Batch) -> Batch:
        assert type(batch) is Batch and batch.mode is Mode.FAST and "model" in loaded
        self.steps += batch.rows
        await self.context.checkpoint(self.steps)
        print("a step for", tenant.get())
        return Batch(self.steps)

    async def diverge(self):
        raise Diverged("too far")

    async def gather(self, other):
        return [row for ref in (self.server, other) async for row in ref.rows(Batch(2))], await self.server.who()

    async def total(self, kept, array):
        array += 1
        return float((await kept).sum()), array

    async def find(self):
        self.context.after(0, self.step, self.batch)
        return await self.context.lookup(Learner, "named") == self.context.me, os.getpid()

async def main():
    async with Node(discovery=[], carry=[tenant], config=NodeConfig(task_slots=1)) as node:
        keyed = node.ref(Learner, Mode.FAST)
        with tenant.set("acme"):
            print(await keyed.step(Batch(2)) == Batch(2), flush=True)
        try:
            await keyed.diverge()
        except Diverged as error:
            print(error, flush=True)
        print(await keyed.step(Batch(3)), flush=True)
        rows, server = await keyed.gather(node.ref(Stranger, 1))
        print(rows, server == node.ref(Server, "main"))
        kept = await node.put(np.ones(100_000))
        total, array = await keyed.total(kept, np.zeros(100_000))
        print(total, array.sum(), not loaded, flush=True)
        named = await node.spawn(props(Learner, Batch(7)), "named")
        is_found, pid = await named.find()
        await asyncio.sleep(0)
        print(is_found, pid != os.getpid(), await named.step(Batch(0)))

run(main())
"""

OUTPUT = """\
a step for acme
True
too far
a step for nobody
Batch(rows=5, mode=<Mode.FAST: 1>)
[0, 1, 0, 1] True
100000.0 100000.0 True
a step for nobody
a step for nobody
True True Batch(rows=7, mode=<Mode.FAST: 1>)
"""


@pytest.mark.thorough
def test_the_class_of_a_script(tmp_path: Path) -> None:
    assert output_of(SCRIPT, tmp_path) == OUTPUT


def test_the_class_of_a_notebook(tmp_path: Path) -> None:
    # A carried variable cannot be a global of any actor class that is sent by value.
    cell = SCRIPT.replace("tenant.get()", '"nobody"')
    program = f"import subprocess, sys; subprocess.run([sys.executable, '-c', {cell!r}], check=True)"
    assert output_of(program, tmp_path) == OUTPUT.replace("acme", "nobody")


OLD_NODE = """
import asyncio, sys
from ringcast import Actor, Node, NodeConfig, run
import former

async def main():
    config = NodeConfig(profile="wan", task_slots=0)
    async with Node(cluster=sys.argv[1], listen="127.0.0.1:0", discovery=[], config=config) as node:
        print(node.address, flush=True)
        await asyncio.to_thread(sys.stdin.read)

run(main())
"""

FORMER_MODULE = """
from ringcast import Actor

class Upgraded(Actor, name="test.Upgraded"):
    async def where(self):
        return self.context.node_id
"""


async def test_a_node_of_the_release_before_hosts_none(tmp_path: Path) -> None:
    """Until 0.14. It has the class without the keyword, or would get it by value."""

    class ByValue(Actor, isolated=True):
        async def where(self) -> str:
            return self.context.node_id

    source = await asyncio.to_thread(extract, RELEASES[-1], tmp_path / "release")
    (source / "former.py").write_text(FORMER_MODULE)
    cluster = new_cluster()
    variables = os.environ | {"PYTHONPATH": str(source), "RINGCAST_LOG": "error"}
    old = await asyncio.create_subprocess_exec(
        sys.executable,
        "-c",
        OLD_NODE,
        cluster,
        cwd=source,
        env=variables,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
    )
    try:
        assert old.stdout is not None
        seeds = Seeds([(await old.stdout.readline()).decode().strip()])
        config = NodeConfig(profile="wan", task_slots=0)
        async with Node(
            cluster=cluster, listen="127.0.0.1:0", discovery=[seeds], bootstrap="join", config=config
        ) as node:
            await node.wait_for_members(2)
            for cls in (Upgraded, ByValue):
                for number in range(12):
                    for actor in (node.ref(cls, number), await node.spawn(props(cls), str(number))):
                        assert await actor.where() == node.id
                for number in range(4):
                    assert await (await node.pool(props(cls), size=2, name=str(number))).where() == node.id
    finally:
        old.kill()
        await old.wait()
