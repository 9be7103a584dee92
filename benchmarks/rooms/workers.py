"""Runs one system's application in two uvicorn processes on the loopback, and reads their CPU time."""

import asyncio
import contextlib
import os
import subprocess
import sys
from collections.abc import AsyncGenerator, Iterable, Mapping
from typing import NamedTuple

import psutil

from tests.servers import free_port

UVICORN_OPTIONS = (
    *("--host", "127.0.0.1", "--log-level", "warning", "--ws-per-message-deflate", "false"),
    *("--ws-ping-interval", "3600"),  # The counting clients answer no pings.
)


class WebWorker(NamedTuple):
    pid: int
    port: int


@contextlib.asynccontextmanager
async def two_workers(app: str, server_addresses: Mapping[str, str]) -> AsyncGenerator[list[WebWorker]]:
    """Serve `app` on two ports, so that the benchmark chooses each socket's worker.

    `server_addresses` has the variables in which the application finds its Redis or PostgreSQL. The other variables are
    for ringcast's nodes.
    """
    node_addresses = [f"127.0.0.1:{free_port()}" for _ in range(2)]
    shared_variables = {
        "ROOMS_SERVER": "memory:",
        **server_addresses,
        "ROOMS_SEED": node_addresses[0],
        "ROOMS_SECRET": os.urandom(32).hex(),
    }
    workers: list[WebWorker] = []
    with contextlib.ExitStack() as stack:
        for node_address in node_addresses:
            port = free_port()
            command = [sys.executable, "-m", "uvicorn", app, "--port", str(port), *UVICORN_OPTIONS]
            variables = os.environ | shared_variables | {"ROOMS_LISTEN": node_address}
            process = stack.enter_context(subprocess.Popen(command, env=variables))  # noqa: ASYNC220
            stack.callback(process.kill)
            await _wait_until_listening(process, port)
            workers.append(WebWorker(process.pid, port))
        yield workers


async def _wait_until_listening(process: subprocess.Popen[bytes], port: int) -> None:
    async with asyncio.timeout(120):
        while process.poll() is None:
            with contextlib.suppress(OSError):
                _, writer = await asyncio.open_connection("127.0.0.1", port)
                writer.close()
                return
            await asyncio.sleep(0.1)
    raise SystemExit("a worker has not started; is its library installed?")


def cpu_seconds(pids: Iterable[int]) -> float:
    """Return the CPU time of some processes and of all their children, including those that have ended."""
    total = 0.0
    for parent in map(psutil.Process, pids):
        for process in (parent, *parent.children(recursive=True)):
            with contextlib.suppress(psutil.NoSuchProcess):
                times = process.cpu_times()
                total += times.user + times.system + times.children_user + times.children_system
    return total
