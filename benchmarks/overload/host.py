"""Measure for how long background work delays the requests of a FastAPI service that embeds a node.

The service runs in a process of its own, on uvicorn and uvloop, with ``pace_tells=True`` and after `gc.freeze()`. This
process sends requests at random times to two routes, over open connections, whatever became of the earlier ones.
``/queries`` makes three queries through a pool that nothing else uses, and does not touch ringcast. ``/ask`` increments
a durable actor that is not in memory. A latency runs from the sending of a request to the end of its response.
"""

import asyncio
import gc
import itertools
import os
import random
import socket
import sys
import time
from typing import Any, NamedTuple, cast

import asyncpg
import uvicorn
import uvloop
from fastapi import FastAPI

from benchmarks.harness.child import Child, ready
from benchmarks.jobs.command import PEERS
from benchmarks.servers import postgresql_server
from ringcast import DurableActor, Node, NodeConfig

from .host_loads import LOADS, Application, wait_until_finished

ROUTES = ("queries", "ask")
RATE = 40
"""Requests per second to each route."""

CONNECTIONS = 200


class Result(NamedTuple):
    """The items of background work that were finished per second, and the sorted seconds of each route's requests."""

    per_second: float
    latencies: dict[str, list[float]]


class Cart(DurableActor[int], name="host.Cart"):
    async def add(self) -> None:
        self.state += 1


# ---- the service's process -------------------------------------------------------------------------


async def serve(database: str, load: str, count: int) -> None:
    create_pool = cast("Any", asyncpg).create_pool
    routes_pool = await create_pool(database, min_size=10, max_size=10)
    Application.database = database
    Application.pool = await create_pool(database, min_size=10, max_size=10)
    await Application.pool.execute("CREATE TABLE entries (key integer)")
    config = NodeConfig(pace_tells=True)
    node = Node(store=database, discovery=[], listen="127.0.0.1:0", secret=os.urandom(32), config=config)
    app = FastAPI(lifespan=node.lifespan)
    cart_keys = itertools.count()
    steps = LOADS[load](node, count)

    @app.get("/queries")
    async def queries() -> None:
        async with routes_pool.acquire() as connection:
            for _ in range(3):
                await connection.fetchval("SELECT 1")

    @app.get("/ask")
    async def ask() -> None:
        await node.ref(Cart, next(cart_keys)).add()

    @app.get("/prepare")
    async def prepare() -> None:
        gc.freeze()
        await anext(steps)

    @app.get("/work")
    async def work(seconds: float) -> float:
        """Run the load until its end, or for so many seconds, and return its rate."""
        began = time.monotonic()
        finished_before = Application.finished
        working = asyncio.ensure_future(anext(steps, None))
        await wait_until_finished(count, seconds)
        if working.done():
            working.result()  # raises if the load has failed
        return (Application.finished - finished_before) / (time.monotonic() - began)

    listener = socket.create_server(("127.0.0.1", 0), backlog=2 * CONNECTIONS)
    ready(str(listener.getsockname()[1]))
    await uvicorn.Server(uvicorn.Config(app, log_level="error", timeout_keep_alive=600)).serve([listener])


# ---- the visitors' process -------------------------------------------------------------------------


class _Visitors:
    """A minimal HTTP client. That of a library would take much of the machine's time."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []
        self._latencies: dict[str, list[float]] = {route: [] for route in ROUTES}

    async def _get(self, path: str) -> bytes:
        reader, writer = self._idle.pop() if self._idle else await asyncio.open_connection("127.0.0.1", self._port)
        writer.write(f"GET /{path} HTTP/1.1\r\nHost: benchmark\r\n\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 200"):
            raise RuntimeError(f"GET /{path} has failed: {head.splitlines()[0].decode()}")
        length = int(head.partition(b"content-length:")[2].split()[0])
        body = await reader.readexactly(length)
        self._idle.append((reader, writer))
        return body

    async def _visit(self, route: str) -> None:
        began = time.monotonic()
        await self._get(route)
        self._latencies[route].append(time.monotonic() - began)

    async def measure(self, seconds: float) -> Result:
        routes = itertools.cycle(ROUTES)
        await asyncio.gather(*(self._get(next(routes)) for _ in range(CONNECTIONS)))
        await self._get("prepare")
        async with asyncio.TaskGroup() as requests:
            working = requests.create_task(self._get(f"work?seconds={seconds}"))
            while not working.done():
                for route in ROUTES:
                    requests.create_task(self._visit(route))
                    await asyncio.sleep(random.uniform(0, 1 / RATE))
        for _, writer in self._idle:
            writer.close()
        return Result(float(working.result()), {route: sorted(times) for route, times in self._latencies.items()})


def measure(load: str, count: int, seconds: float) -> Result:
    """Start a database and a service, and time its requests beside `count` items of a load for at most `seconds`."""
    with postgresql_server() as server, Child(__name__, server.address, load, str(count)) as service:
        return uvloop.run(_Visitors(int(service.address)).measure(seconds))


if __name__ == "__main__":
    # The peer's environment has the same Python. It comes last, so that all other packages are ringcast's own.
    sys.path += map(str, PEERS["pgqueuer"].folder.glob("lib/*/site-packages"))
    _, _, database_address, load_name, item_count = sys.argv
    uvloop.run(serve(database_address, load_name, int(item_count)))
