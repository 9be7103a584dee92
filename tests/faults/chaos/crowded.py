"""A web server whose many actors block its event loop, under twice the requests that it can answer."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import AsyncGenerator
from typing import Any

import uvicorn

from ringcast import Actor, CallError, MailboxFull, Node, NodeConfig
from tests.servers import free_port

from .figures import Figure
from .process import ROOT
from .service import NICENESS

__all__ = ["crowded"]

TURN, TIMEOUT, KEYS = 0.05, 2.0, 1000


class Renderer(Actor, name="crowded.Renderer"):
    async def render(self) -> None:
        time.sleep(TURN)  # noqa: ASYNC251  what it is about


async def serve(port: int) -> None:
    async with Node(discovery=[], secret=os.urandom(32), config=NodeConfig(ask_timeout=TIMEOUT)) as node:

        async def app(scope: Any, receive: Any, send: Any) -> None:
            status = 200
            try:
                await node.ref(Renderer, scope["path"]).render()
            except CallError as error:
                status = 503 if isinstance(error, MailboxFull) else 504
            await send({"type": "http.response.start", "status": status, "headers": []})
            await send({"type": "http.response.body", "body": b""})

        await uvicorn.Server(uvicorn.Config(app, port=port, lifespan="off", log_level="critical")).serve()


async def _request(port: int, key: int, delay: float) -> tuple[int, float]:
    """Return the status of a request, and its seconds."""
    await asyncio.sleep(delay)
    began = time.monotonic()
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(f"GET /{key} HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n".encode())
    answer = await reader.read()
    writer.close()
    return int(answer.split()[1]), time.monotonic() - began


async def crowded(seconds: int) -> AsyncGenerator[Figure]:
    """Offer twice the capacity for so long, and then a little."""
    port = free_port()
    command = "nice", "-n", str(NICENESS), sys.executable, "-m", __name__, str(port)
    server = await asyncio.create_subprocess_exec(*command, cwd=ROOT)
    try:
        async with asyncio.timeout(60 + 3 * seconds):
            while isinstance((await asyncio.gather(_request(port, 0, 0.2), return_exceptions=True))[0], OSError):
                pass
            count = int(2 * seconds / TURN)
            flood = await asyncio.gather(*(_request(port, n % KEYS, n * TURN / 2) for n in range(count)))
            later = await asyncio.gather(*(_request(port, n, n * 3 * TURN) for n in range(10)))
    finally:
        server.kill()
        await server.wait()
    took = sorted(took for _, took in flood)
    p99, share = took[int(0.99 * count)], sum(status == 200 for status, _ in flood) * TURN / seconds
    refused = sorted(took for status, took in flood if status == 503) or [float("inf")]
    what = f"many busy actors at twice the node's capacity for {seconds} s: p99 of HTTP answers"
    yield Figure(what, f"{p99:.2f} s", f"<= {TIMEOUT:.0f} s", p99 <= TIMEOUT)
    median = refused[len(refused) // 2]
    yield Figure("  the median refusal comes after", f"{median:.2f} s", f"<= {TIMEOUT / 4} s", median <= TIMEOUT / 4)
    yield Figure("  answered, of the capacity", f"{share:.0%}", "80% or more", share >= 0.8)
    failed = sum(status != 200 for status, _ in later)
    yield Figure("  failed requests after the load", str(failed), "0", not failed)


if __name__ == "__main__":
    asyncio.run(serve(int(sys.argv[1])))
