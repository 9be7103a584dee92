"""Upgrade two pools of workers one after the other, while the jobs of each enqueue those of the other.

    python rolling_pools.py OLD NEW URL     two checkouts, and an empty PostgreSQL database

The first new node hosts only `cut`, and `glue` stays on an old one. The new node also gets some of the old queues and polls the sent
messages. Then a new node joins that hosts `glue`, beside a job that holds its one slot. In the end, `store downgrade` has to refuse while
that node runs, and work beside the old one.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
import tempfile
import time
import uuid
from asyncio.subprocess import PIPE
from collections import Counter
from collections.abc import Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import asyncpg
from commands import downgrade

from ringcast import DurableActor, Labels, Node, NodeConfig, current_job, handler, job

HERE = Path(__file__).resolve().parent
BE_NODE = "import asyncio, sys, rolling_pools; asyncio.run(rolling_pools.be_node(*sys.argv[1:]))"
PATIENCE, LOG, NAME = 60, Path("log"), os.environ.get("NAME")
TENANT: ContextVar[str] = ContextVar("tenant", default="")
node: Node


async def becomes(look: Callable[[], Any], expected: object, what: str) -> None:
    end = time.monotonic() + PATIENCE
    while (found := look()) != expected and time.monotonic() < end:
        await asyncio.sleep(0.1)
    assert found == expected, f"{what}: expected {expected!r:.900}, found {found!r:.900}"


def note(label: str) -> str:
    with LOG.open("a") as log:
        log.write(json.dumps([label, NAME, TENANT.get()]) + "\n")
    return label


@job(name="pools.glue", concurrency=1, placement=Labels(pool="glue"))
async def glue(label: str, *, onward: bool = False) -> str:
    note(f"glue {label}")
    while label == "holds" and not Path("go").exists():
        await asyncio.sleep(0.1)
    if onward:
        current_job().enqueue(cut, f"after {label}")
    return label


@job(name="pools.cut", placement=Labels(pool="cut"))
async def cut(label: str, *, onward: bool = False) -> str:
    note(f"cut {label}")
    if onward:
        current_job().enqueue(glue.using(delay=0.1), f"after {label}")
    return label


class Desk(DurableActor[None], name="pools.Desk"):
    @handler(resumable=True)
    async def both(self, label: str) -> list[str]:
        return [await self.context.step(function.__name__, function, label) for function in (cut, glue)]


async def work(turn: str) -> list[str]:
    """Enqueue jobs of both functions in each way, and return the labels that they are to write."""
    TENANT.set("acme")
    async with asyncpg.create_pool(os.environ["URL"], min_size=1) as pool, pool.acquire() as connection, connection.transaction():
        for function in (cut, glue):
            await node.send(connection, function, f"sent {turn}", onward=True)
    for function in (cut, glue):
        assert await (await node.enqueue(function, turn)).result(PATIENCE) == turn
    assert await node.ref(Desk, turn).both(f"step {turn}") == [f"step {turn}"] * 2
    return [f"{function} {way}{turn}" for function in ("cut", "glue") for way in ("", "sent ", "after sent ", "step ")]


async def enqueue(label: str, delay: float = 0) -> str:
    TENANT.set("acme")
    return (await node.enqueue(glue.using(delay=delay), label)).id


async def listed() -> list[dict[str, str]]:
    """Return the statuses of `glue`'s jobs by their ids, from `Node.runs` and from the command."""
    command = [sys.executable, "-m", "ringcast", "runs", "list", glue.name, "--json", "--node", node.address, "--timeout", str(PATIENCE)]
    said, _ = await (await asyncio.create_subprocess_exec(*command, stdout=PIPE)).communicate()
    return [{run.id: run.status async for run in node.runs(glue)}, {run["id"]: run["status"] for run in json.loads(said)["runs"]}]


async def members(count: int) -> None:
    await becomes(lambda: len(node.members), count, "the number of members")


async def be_node(pool: str) -> None:
    global node
    config = NodeConfig(profile="wan", handshake_timeout=15, store_timeout=20, ask_timeout=PATIENCE, task_slots=0)
    async with Node(store=os.environ["URL"], discovery=[], split_brain="store", labels={"pool": pool}, carry=[TENANT], config=config) as node:
        print("null", flush=True)
        while line := await asyncio.to_thread(sys.__stdin__.readline):
            name, *args = json.loads(line)
            print(json.dumps(await globals()[name](*args)), flush=True)


async def ask(process: Any, *order: Any) -> Any:
    process.stdin.write(f"{json.dumps(order)}\n".encode() if order else b"")
    said = await asyncio.wait_for(process.stdout.readline(), 3 * PATIENCE)
    assert said, f"a node has ended at {order!r:.100}: see its error above"
    return json.loads(said)


def entries() -> list[list[str]]:
    return [json.loads(line) for line in LOG.read_text().split("\n")[:-1]]


async def roll(checkouts: dict[str, str], url: str, nodes: dict[str, Any]) -> None:
    cluster, expected = f"rolling-{uuid.uuid4().hex[:8]}", []

    async def launch(name: str) -> None:
        version, pool = name.split()
        env = {"PYTHONPATH": f"{checkouts[version]}:{HERE}", "PYTHONSAFEPATH": "1", "RINGCAST_CLUSTER": cluster, "URL": url, "NAME": name}
        nodes[name] = await asyncio.create_subprocess_exec(sys.executable, "-c", BE_NODE, pool, env=os.environ | env, stdin=PIPE, stdout=PIPE)
        await ask(nodes[name])
        await ask(nodes[name], "members", len(nodes))

    async def stop(name: str) -> None:
        (process := nodes.pop(name)).stdin.close()
        assert await asyncio.wait_for(process.wait(), PATIENCE) == 0, f"the node {name!r} has failed"

    async def have_run(*labels: str) -> None:
        expected.extend(labels)
        await becomes(lambda: Counter(label for label, *_ in entries()), Counter(expected), "the jobs that have begun")

    async def work_from_each(turn: str) -> None:
        await have_run(*[label for name, process in nodes.items() for label in await ask(process, "work", f"{turn} from {name}")])

    LOG.touch()
    await launch("old glue")
    await launch("new cut")
    await work_from_each("first")

    await ask(nodes["old glue"], "enqueue", "holds")
    await have_run("glue holds")
    for label in ("waits 1", "waits 2"):
        await ask(nodes["old glue"], "enqueue", label)
    by_old, _ = await ask(nodes["old glue"], "listed")
    assert Counter(by_old.values()) == {"done": 8, "running": 1, "queued": 2}, by_old
    by_new = await ask(nodes["new cut"], "listed")
    assert by_new == [by_old] * 2, f"a new node lists other jobs than their old host: {by_new}"
    await launch("new glue")
    await ask(nodes["new glue"], "enqueue", "waits 3")
    await asyncio.sleep(2)
    await have_run()  # The limit counts the job on the old node.
    Path("go").touch()
    await have_run("glue waits 1", "glue waits 2", "glue waits 3")
    assert [one[:2] for one in entries()[-3:]] == [[f"glue waits {n}", "new glue"] for n in (1, 2, 3)], entries()[-3:]
    await work_from_each("second")

    try:
        await asyncio.to_thread(downgrade, checkouts["new"], url)
    except AssertionError as refusal:
        assert "Stop all nodes of this release" in " ".join(str(refusal).split()), refusal
    else:
        raise AssertionError("`store downgrade` has run beside nodes of its release")
    await ask(nodes["new glue"], "enqueue", "delayed", 5)
    await stop("new cut")
    await stop("new glue")
    await asyncio.to_thread(downgrade, checkouts["new"], url)
    await have_run("glue delayed")
    assert {tenant for *_, tenant in entries()} == {"acme"}, f"a carried variable is lost: {entries()}"
    print(f"two pools of workers through an upgrade and a rollback: {len(expected)} jobs, each once")


async def main(old: str, new: str, url: str) -> None:
    checkouts, nodes = {"old": os.path.abspath(old), "new": os.path.abspath(new)}, {}
    with tempfile.TemporaryDirectory() as folder, contextlib.chdir(folder):
        try:
            await roll(checkouts, url, nodes)
        finally:
            for process in nodes.values():
                with contextlib.suppress(ProcessLookupError):
                    process.kill()
                await process.wait()


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:4]))
