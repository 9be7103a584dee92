"""A cluster of real processes rolls from release 0.10 to this code and back, while its GPU gets and loses its count.

Nothing runs without its device. Tasks and jobs work beside the older nodes, and actors that wait for them are named.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.released.check import extract
from tests.unit.runtime.cli.beside_nodes import invoke

pytestmark = pytest.mark.slow

RELEASE = "b5a3f9ac"
MODELS = 24

PROGRAM = f"""
import asyncio, json, os, sys
import ringcast
from ringcast import Actor, CallError, Labels, Node, NodeConfig, Seeds, job, props, using

IS_NEW = hasattr(ringcast, "Device")
PART = ringcast.Device("gpu", size=1) if IS_NEW else Labels(gpu="1")

class Model(Actor, name="rolling.Model", rebalance=True):
    async def device(self):
        return getattr(self.context, "device", None)

def fit(_=None):
    return os.environ.get("CUDA_VISIBLE_DEVICES")

@job(name="rolling.transcribe", placement=PART)
def transcribe():
    return fit()

async def spawn(node):
    for number in range({MODELS}):
        await node.spawn(props(Model), str(number), on=PART)

async def stop(node):
    for number in range({MODELS}):
        await node.stop(await node.lookup(Model, str(number)))

async def work(node):
    return [await node.tasks(on=PART).submit(fit), await (await node.enqueue(transcribe)).result()]

async def devices(node, seconds):
    async def device(number):
        try:
            return await using(await node.lookup(Model, str(number)), timeout=seconds).device()
        except CallError:
            return "waits"
    return await asyncio.gather(*map(device, range({MODELS})))

async def device_of_pool(node):
    pool = await node.pool(props(Model), per_node=1, on=ringcast.Device("gpu"), name="models")
    return await pool.device()

async def enqueue_and_see_it_wait(node):
    run = await node.enqueue(transcribe)
    while await run.status() != "waiting":
        await asyncio.sleep(0.05)

async def see_job_done(node):
    while [run.status async for run in node.runs(transcribe)] != ["done"]:
        await asyncio.sleep(0.05)

async def members(node, count):
    while len(node.members) != count or any(member.leaving for member in node.members):
        await asyncio.sleep(0.05)

async def main(is_released, has_gpu, seeds):
    assert IS_NEW != is_released
    options = dict(listen="127.0.0.1:0", cluster="rolling", secret="secret", store="sqlite:///jobs.db")
    if has_gpu:
        options |= dict(devices={{"gpu:7": {MODELS + 2}}}) if IS_NEW else dict(labels={{"gpu": "1"}})
    config = NodeConfig(profile="wan", ask_timeout=120)
    async with Node(discovery=[Seeds(seeds)] if seeds else [], config=config, **options) as node:
        print(json.dumps(node.address), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            name, *arguments = json.loads(line)
            print(json.dumps(await globals()[name](node, *arguments)), flush=True)
"""

START = "import asyncio, json, sys, models; asyncio.run(models.main(*json.loads(sys.argv[1])))"


class RollingCluster:
    """Nodes that call a function of the program for each line of their input, and leave when that ends."""

    def __init__(self, folder: Path, release: Path) -> None:
        self._folder = folder
        self._release = release
        self._processes: dict[str, asyncio.subprocess.Process] = {}
        self._addresses: dict[str, str] = {}

    async def restart(self, name: str, *, is_released: bool) -> None:
        if name in self._processes:
            await self._processes[name].communicate(b"")
            assert self._processes.pop(name).returncode == 0
            del self._addresses[name]
        environment = {**os.environ, "TMPDIR": str(self._folder)}
        environment.pop("CUDA_VISIBLE_DEVICES", None)
        if is_released:
            environment["PYTHONPATH"] = str(self._release)
        arguments = json.dumps([is_released, name == "desktop", list(self._addresses.values())])
        pipe = asyncio.subprocess.PIPE
        self._processes[name] = await asyncio.create_subprocess_exec(
            sys.executable, "-c", START, arguments, cwd=self._folder, env=environment, stdin=pipe, stdout=pipe
        )
        self._addresses[name] = await self._read(name)
        for other in self._processes:
            await self.call(other, "members", len(self._processes))

    async def call(self, name: str, function: str, *arguments: object) -> Any:
        stdin = self._processes[name].stdin
        assert stdin is not None
        stdin.write(json.dumps([function, *arguments]).encode() + b"\n")
        return await self._read(name)

    async def findings(self) -> list[dict[str, Any]]:
        options = ["--cluster", "rolling", "--secret", self._folder / "secret", "--node", self._addresses["desktop"]]
        found = json.loads((await invoke("status", "--json", *options)).stdout)
        return [one for one in found["attention"] if one["rule"] in ("no_device", "no_node")]

    async def until_finding(self, detail: str) -> None:
        while not any(detail in one["detail"] for one in await self.findings()):  # noqa: ASYNC110
            await asyncio.sleep(0.2)

    async def kill(self) -> None:
        for process in self._processes.values():
            with contextlib.suppress(ProcessLookupError):
                process.kill()
            await process.wait()

    async def _read(self, name: str) -> Any:
        stdout = self._processes[name].stdout
        assert stdout is not None
        return json.loads(await stdout.readline())


async def test_a_cluster_with_a_gpu_rolls_forwards_and_back(tmp_path: Path) -> None:
    (tmp_path / "models.py").write_text(PROGRAM)
    await invoke("secret", "new", tmp_path / "secret")
    c = RollingCluster(tmp_path, await asyncio.to_thread(extract, RELEASE, tmp_path / "release"))
    try:
        for name in ("desktop", "laptop", "board"):
            await c.restart(name, is_released=True)
        assert await c.call("laptop", "work") == [None, None]

        # Forwards. An actor waits if an older node leads its row.
        await c.restart("desktop", is_released=False)
        assert await c.call("desktop", "work") == ["7", "7"]
        await c.call("desktop", "spawn")
        assert {"waits"} <= set(await c.call("desktop", "devices", 2)) <= {"7", "waits"}
        findings = await c.findings()
        assert findings
        for finding in findings:
            assert 'waits for Device("gpu", size=1)' in finding["what"]
            assert "release 0.10" in finding["detail"]
        for name in ("laptop", "board"):
            await c.restart(name, is_released=False)
        assert await c.call("laptop", "devices", 90) == ["7"] * MODELS
        assert await c.call("board", "work") == ["7", "7"]

        # Back. The actors keep their devices until the desktop goes back too, and then wait until they are replaced.
        for name in ("board", "laptop"):
            await c.restart(name, is_released=True)
        assert await c.call("laptop", "devices", 90) == ["7"] * MODELS
        assert await c.call("desktop", "work") == ["7", "7"]
        await c.restart("desktop", is_released=True)
        assert await c.call("laptop", "devices", 2) == ["waits"] * MODELS
        await c.call("laptop", "stop")
        await c.call("laptop", "spawn")
        assert await c.call("board", "devices", 90) == [None] * MODELS
        assert await c.call("laptop", "work") == [None, None]
    finally:
        await c.kill()


async def test_a_pool_under_an_older_supervisor_is_named_and_a_waiting_job_survives_a_rollback(tmp_path: Path) -> None:
    (tmp_path / "models.py").write_text(PROGRAM)
    await invoke("secret", "new", tmp_path / "secret")
    c = RollingCluster(tmp_path, await asyncio.to_thread(extract, RELEASE, tmp_path / "release"))
    try:
        await c.restart("desktop", is_released=False)
        assert await c.call("desktop", "device_of_pool") == "7"

        # The older node inherits the supervisor, and finds no member for the pool's actors.
        await c.restart("board", is_released=True)
        await c.restart("desktop", is_released=False)
        await c.until_finding("its supervisor is on node")
        await c.restart("board", is_released=False)
        assert await c.call("desktop", "device_of_pool") == "7"
        assert await c.findings() == []

        await c.call("desktop", "enqueue_and_see_it_wait")
        for name in ("desktop", "board"):
            await c.restart(name, is_released=True)
        await c.call("desktop", "see_job_done")
    finally:
        await c.kill()
