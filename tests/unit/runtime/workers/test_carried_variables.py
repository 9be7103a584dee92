"""Tasks and isolated objects read the carried variables of their caller, and leave none to the next."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections.abc import Iterator
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import pytest

from ringcast import Actor, Client, Node, NodeConfig, Seeds, task
from ringcast.security.credential import issue
from ringcast.security.private import write_private
from ringcast.security.secret import Secret, new_key
from ringcast.testing import cluster, simulated

tenant: ContextVar[str] = ContextVar("tenant", default="-")


@task(expose=True)
def read(_: object = None) -> str:
    return tenant.get()


@task(expose=True)
async def read_on_loop() -> str:
    return tenant.get()


class Renderer:
    def __init__(self) -> None:
        self.maker = tenant.get()

    def render(self) -> tuple[str, str]:
        return self.maker, tenant.get()

    def pages(self) -> Iterator[str]:
        yield tenant.get()
        yield tenant.get()


class Reports(Actor, name="workers.carried.Reports"):
    renderer: Any = None

    async def render(self) -> list[str]:
        self.renderer = self.renderer or await self.context.isolate(Renderer)
        pages = [page async for page in self.renderer.stream(Renderer.pages)]
        return [*await self.renderer.call(Renderer.render), *pages]


async def check_tasks(node: Any) -> None:
    submitted: list[Any] = []
    for name in ("acme", "zeta", "acme"):
        with tenant.set(name):
            submitted += [node.submit(read), node.submit(read_on_loop)]
    submitted += [node.submit(read), node.submit(read_on_loop)]
    assert await asyncio.gather(*submitted) == ["acme", "acme", "zeta", "zeta", "acme", "acme", "-", "-"]
    with tenant.set("acme"):
        results = node.map(read, range(20))
    assert await results == ["acme"] * 20
    assert await node.map(read, range(20)) == ["-"] * 20


async def check_isolated_object(node: Node) -> None:
    reports = node.ref(Reports, 1)
    with tenant.set("acme"):
        assert await reports.render() == ["acme"] * 4
    with tenant.set("zeta"):
        assert await reports.render() == ["acme", "zeta", "zeta", "zeta"]
    assert await reports.render() == ["acme", "-", "-", "-"]


@pytest.mark.parametrize("pickle", [True, False])
@simulated
async def test_a_task_on_its_own_node_and_on_another(pickle: bool) -> None:
    async with cluster(1, hosts=[__name__], carry=[tenant], config=NodeConfig(pickle=pickle)) as c:
        await c.node(0).run(check_tasks)
        await c.add(hosts=[], carry=[tenant], config=NodeConfig(pickle=pickle, task_slots=0, async_tasks=0))
        await c.node(1).run(check_tasks)


@simulated
async def test_an_isolated_object() -> None:
    async with cluster(1, hosts=[__name__], carry=[tenant]) as c:
        await c.node(0).run(check_isolated_object)


@pytest.mark.slow
async def test_real_processes_also_for_a_client_and_a_limited_node(tmp_path: Path) -> None:
    config = NodeConfig(task_slots=1, profile="wan")
    secret = Secret((new_key(time.time()),))
    write_private(tmp_path / "secret", secret.render())
    write_private(
        tmp_path / "edge", issue(secret, "carried", "node", "edge", now=time.time(), ttl=600, allow=["*"]).render()
    )
    credential = issue(secret, "carried", "client", "web", now=time.time(), ttl=600, allow=["*"])
    options: dict[str, Any] = {"cluster": "carried", "carry": [tenant], "config": config}
    async with Node(secret=tmp_path / "secret", discovery=[], **options) as node:
        await check_tasks(node)
        await check_isolated_object(node)
        async with Client(nodes=[node.address], credential=credential, carry=[tenant]) as client:
            await check_tasks(client)
        async with Node(secret=tmp_path / "edge", discovery=[Seeds([node.address])], hosts=[], **options) as limited:
            await check_tasks(limited)


SCRIPT = """
import os
from contextvars import ContextVar
from ringcast import Actor, Node, NodeConfig, run

tenant = ContextVar("tenant", default="-")

def read(_=None):
    return tenant.get()

async def read_on_loop():
    return tenant.get()

class Renderer:
    def render(self):
        return tenant.get()

class Reports(Actor):
    async def render(self):
        return await (await self.context.isolate(Renderer)).call(Renderer.render)

async def main():
    config = NodeConfig(task_slots=1)
    async with Node(discovery=[], secret=os.urandom(32), carry=[tenant], config=config) as node:
        for name in "ab":
            tenant.set(name)
            tasks = await node.submit(read), *await node.map(read, [1]), await node.submit(read_on_loop)
            print(*tasks, await node.ref(Reports, 1).render(), flush=True)

run(main())
"""


@pytest.mark.slow
def test_a_scripts_own_variable(tmp_path: Path) -> None:
    (tmp_path / "script.py").write_text(SCRIPT)
    done = subprocess.run([sys.executable, "script.py"], cwd=tmp_path, capture_output=True, text=True, timeout=100)
    assert done.stdout.splitlines() == ["a a a a", "b b b b"], done.stderr
