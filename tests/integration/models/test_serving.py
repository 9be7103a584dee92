"""The guide "Serving models" with real libraries, which only ``.ci/full models`` installs."""

from __future__ import annotations

import asyncio
import contextlib
import importlib.util
import itertools
import os
import secrets
import socket
import subprocess
import sys
from collections import Counter
from pathlib import Path

import httpx
import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
POISON = "segmentation fault"
STREAM_ITEMS = 40


def needs(library: str) -> pytest.MarkDecorator:
    """Skip without importing, since onnxruntime would start its telemetry."""
    return pytest.mark.skipif(importlib.util.find_spec(library) is None, reason=f"`.ci/full models` installs {library}")


def output_of(*arguments: str) -> str:
    environment = os.environ | {"RINGCAST_DISCOVERY": "none"}
    return subprocess.check_output([sys.executable, *arguments], cwd=ROOT, env=environment, text=True, timeout=600)


@needs("onnxruntime")
def test_the_example() -> None:
    assert output_of(str(ROOT / "examples" / "embeddings.py")) == "Closest to 'a hot drink': green tea\n"


class EmbeddingFleet:
    """Three web servers, and a load balancer that takes each out of its rotation before it is stopped."""

    def __init__(self, folder: Path, client: httpx.AsyncClient) -> None:
        self.folder = folder
        self.client = client
        with contextlib.ExitStack() as stack:
            ports = [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(6)]
        self.http_ports = ports[:3]
        self.addresses = [f"127.0.0.1:{port}" for port in ports[3:]]
        self.processes: dict[int, asyncio.subprocess.Process] = {}
        self.rotation: list[int] = []
        self.open_requests: Counter[int] = Counter()
        self.answered: Counter[str] = Counter()
        self.failed: dict[str, str] = {}
        self.numbers = itertools.count()
        self.is_over = False

    def url(self, server: int, path: str) -> str:
        return f"http://127.0.0.1:{self.http_ports[server]}{path}"

    async def start(self, server: int) -> None:
        environment = os.environ | {
            "MODEL_NOTES": str(self.folder),
            "RINGCAST_LISTEN": self.addresses[server],
            "RINGCAST_DISCOVERY": f"seeds:{','.join(self.addresses)}",
            "RINGCAST_BOOTSTRAP": "join" if self.rotation else "auto",
        }
        command = (
            f"-m uvicorn tests.integration.models.slow_service:app --no-access-log --port {self.http_ports[server]}"
        )
        process = await asyncio.create_subprocess_exec(sys.executable, *command.split(), cwd=ROOT, env=environment)
        self.processes[server] = process
        while server not in self.rotation:
            assert process.returncode is None
            await asyncio.sleep(0.5)
            with contextlib.suppress(httpx.ConnectError):
                await self.members(server)
                self.rotation.append(server)

    async def stop(self, server: int) -> None:
        self.rotation.remove(server)
        while self.open_requests[server]:  # noqa: ASYNC110
            await asyncio.sleep(0.1)
        self.processes[server].terminate()
        await self.processes[server].wait()

    async def members(self, server: int) -> list[str]:
        return list((await self.client.get(self.url(server, "/members"))).json())

    async def wait_for_models(self, count: int) -> None:
        """Wait until this many processes have loaded the model and been called."""
        async with asyncio.timeout(300):
            while len(list(self.folder.glob("answering-*"))) < count:  # noqa: ASYNC110
                await asyncio.sleep(0.2)

    async def request(self, kind: str, text: str) -> None:
        server = self.rotation[next(self.numbers) % len(self.rotation)]
        self.open_requests[server] += 1
        if kind == "stream":
            response = await self.client.post(self.url(server, "/embed-each"), json=[text] * STREAM_ITEMS)
            assert len(response.text.splitlines()) == STREAM_ITEMS
        else:
            response = await self.client.get(self.url(server, "/embed"), params={"text": text})
            if response.is_success:
                assert len(response.json()) == 384
            else:
                self.failed[text] = response.text
        self.answered[kind] += 1
        self.open_requests[server] -= 1

    async def keep_requesting(self, kind: str) -> None:
        while not self.is_over:
            await self.request(kind, secrets.token_hex(3) if kind == "ask" else "tea")

    async def close(self) -> None:
        for process in self.processes.values():
            if process.returncode is None:
                process.kill()
                await process.wait()


@needs("onnxruntime")
async def test_a_rolling_restart_fails_nothing_and_a_segfault_only_its_batch(tmp_path: Path) -> None:
    client = httpx.AsyncClient(timeout=150, limits=httpx.Limits(max_keepalive_connections=0), trust_env=False)
    async with client, contextlib.AsyncExitStack() as stack:
        fleet = EmbeddingFleet(tmp_path, client)
        stack.push_async_callback(fleet.close)
        for server in range(3):
            await fleet.start(server)

        async with asyncio.TaskGroup() as traffic:
            for kind in ["ask", "stream"] * 4:
                traffic.create_task(fleet.keep_requesting(kind))
            await fleet.wait_for_models(3)
            client.timeout = httpx.Timeout(15)  # shorter than a load, so no request may wait for one
            for server in range(3):
                await fleet.stop(server)
                await fleet.start(server)
                await fleet.wait_for_models(4 + server)
            fleet.is_over = True
        print(f"during the rolling restart: {fleet.answered}")
        assert fleet.failed == {}

        members = await fleet.members(0)
        texts = [POISON if number == 40 else f"text {number}" for number in range(60)]
        await asyncio.gather(*(fleet.request("ask", text) for text in texts))
        fleet.is_over = False
        async with asyncio.TaskGroup() as traffic:
            traffic.create_task(fleet.keep_requesting("ask"))
            await fleet.wait_for_models(7)
            fleet.is_over = True
        batch = (tmp_path / "poisoned").read_text().splitlines()
        print(f"the crashed batch had {len(batch)} texts")
        assert fleet.failed == dict.fromkeys(batch, '{"error":"WorkerLost"}')
        assert len(members) == 3
        assert [await fleet.members(server) for server in range(3)] == [members] * 3
