"""Dask's own cluster on the nodes."""

from __future__ import annotations

import asyncio
import importlib
import os
import signal
import sys
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest

from ringcast import ConfigError, Node, NodeConfig, NodeStopped, Seeds
from tests.integration.test_tasks import MEMBER
from tests.unit.runtime.places import new_cluster
from tests.unit.runtime.tasks.machines import has_ended, machine

pytestmark = pytest.mark.slow


def a_node(first: Node | None = None, **config: Any) -> Node:
    name, seeds = (first.cluster, [Seeds([first.address])]) if first else (new_cluster(), [])
    return Node(cluster=name, discovery=seeds, hosts=[], config=NodeConfig(**config))


async def ended(*processes: psutil.Process) -> None:
    while not all(map(has_ended, processes)):  # noqa: ASYNC110
        await asyncio.sleep(0.05)


async def workers_of(client: Any, count: int) -> list[psutil.Process]:
    await client.wait_for_workers(count)
    return [psutil.Process(pid) for pid in (await client.run(os.getpid)).values()]


async def test_a_cluster_grows_shuffles_survives_a_killed_node_and_gives_its_slots_back() -> None:
    from ringcast.dask import cluster

    distributed, dataframe, pandas = map(importlib.import_module, ("distributed", "dask.dataframe", "pandas"))
    table = pandas.DataFrame({"key": [n * 7919 % 5000 for n in range(5000)], "n": range(5000)})
    shuffle = dataframe.from_pandas(table, npartitions=4).set_index("key", divisions=[0, 1000, 2500, 4000, 4999])
    async with asyncio.timeout(240), a_node(task_slots=2) as node, a_node(node, task_slots=1, pickle=False) as closed:
        before = node.executor().slots
        async with cluster(node, slots=1) as address, distributed.Client(address, asynchronous=True) as client:
            assert list((await client.nthreads()).values()) == [1]
            assert node.executor().slots < before
            assert await node.submit(abs, -1) == 1
            assert closed._parts.tasks._started().dask._workers == {}
            command = [sys.executable, "-c", MEMBER, node.cluster, node.address]
            member = await asyncio.create_subprocess_exec(*command, stdin=asyncio.subprocess.PIPE)
            try:
                processes = [*await workers_of(client, 2), psutil.Process(await client.run_on_scheduler(os.getpid))]
                for process in processes:
                    assert {it.laddr.ip for it in process.net_connections() if it.status == "LISTEN"} == {"127.0.0.1"}
                port = (await client.scheduler.identity())["services"]["dashboard"]
                async with httpx.AsyncClient(trust_env=False, timeout=60) as web:
                    assert (await web.get(f"http://127.0.0.1:{port}/info/main/logs.html")).status_code == 404
                shuffled = client.persist(shuffle)
                assert (await client.compute(shuffled)).equals(table.set_index("key").sort_index())
            finally:
                member.kill()
                await member.communicate()
            assert await client.compute(shuffled.n.sum()) == table.n.sum()
        assert node._parts.tasks._started().runner.slots.total.slots == 2
        await ended(*processes)


async def test_a_killed_scheduler_returns_at_its_address_and_all_ends_with_the_owner() -> None:
    from ringcast.dask import cluster

    distributed = importlib.import_module("distributed")
    async with (
        asyncio.timeout(240),
        a_node(task_slots=1) as other,
        a_node(other, task_slots=0) as owner,
        cluster(owner) as address,
    ):
        async with distributed.Client(address, asynchronous=True) as client:
            pid, first = await client.run_on_scheduler(os.getpid), await workers_of(client, 1)
        os.kill(pid, signal.SIGKILL)
        await ended(*first)
        async with distributed.Client(address, asynchronous=True, timeout=120) as client:
            assert await client.submit(abs, -2) == 2
            second = await workers_of(client, 1)
        await owner.leave()
        await ended(*second)
        assert await other.submit(abs, -3) == 3


async def test_own_modules_reach_the_workers_and_a_leaking_worker_is_restarted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from ringcast.dask import cluster

    distributed = importlib.import_module("distributed")
    monkeypatch.setattr(sys, "path", [str(tmp_path), *sys.path])
    monkeypatch.setattr(sys, "dont_write_bytecode", True)
    leak = "import time\nheld = []\ndef leak(size): held.append(b'x' * size), time.sleep(600)\n"
    with machine(tmp_path / "far", task_memory=400 << 20) as far:
        node = Node(
            cluster=far.cluster,
            discovery=[Seeds([far.address])],
            bootstrap="join",
            config=NodeConfig(task_slots=0, profile="wan"),
        )
        async with node, cluster(node) as address, distributed.Client(address, asynchronous=True) as client:
            for number in (1, 2, 3, 4, 22):
                (tmp_path / "dask_steps.py").write_text(f"{leak}def number(): return {number}")
                importlib.invalidate_caches()
                steps = importlib.reload(importlib.import_module("dask_steps"))
                assert await client.submit(steps.number, pure=False) == number
            (worker,) = await workers_of(client, 1)
            leaking = client.submit(steps.leak, 400 << 20)
            await ended(worker)
            await leaking.cancel()
            assert await client.submit(steps.number, pure=False) == 22
    del sys.modules["dask_steps"]


async def test_misuse_is_explained() -> None:
    from ringcast.dask import cluster

    async with a_node() as node:
        with pytest.raises(ConfigError, match="slots=0"):
            await cluster(node, slots=0).__aenter__()
    with pytest.raises(NodeStopped):
        await cluster(node).__aenter__()
