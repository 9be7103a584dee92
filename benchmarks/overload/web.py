"""Confirm the goodput with real uvicorn, FastAPI and PostgreSQL: ``python -m benchmarks overload web``.

Requests arrive at random times, whatever became of earlier ones: for 10 s at a multiple of the capacity, and then for
8 s at 0.3 of it. Each holds the server's event loop for 10 ms, with `time.sleep`, so that the callers do not need
its core. The capacity is taken to be 100 a second; HTTP and the database make the real one lower. A request is good if
it is answered within 2 s of its planned arrival. The last 4 s of each phase are counted, as in ``goodput``.

The connections are open beforehand, as those of a proxy with keep-alive are. uvloop accepts one in each iteration,
so with ``--connections 0`` requests also wait in the kernel, where no timeout of the server sees them.

* ``awaiting``: an actor makes a query, and then computes.
* ``durable``: a durable actor computes, and saves its state.
* ``plain``: the route itself makes the query and computes, under `asyncio.timeout`.
"""

import argparse
import asyncio
import os
import random
import socket
import sys
import time
from collections import Counter

import uvicorn
from fastapi import FastAPI, Response

from benchmarks.calls.pool import open_pool
from benchmarks.harness.child import Child, ready
from benchmarks.harness.machine import machine
from benchmarks.servers import NoServer, postgresql_server
from ringcast import Actor, CallError, DurableActor, Node, NodeConfig, run

from .goodput import CALM_LOAD, MEASURED, Goodput, compute, numbers

ROUTES = ("awaiting", "durable", "plain")
TURN = 0.01
TIMEOUT = 2.0
BURST = 10.0
CALM = 8.0
KEYS = 1000

app = FastAPI()


async def query_and_compute() -> None:
    await app.state.pool.execute("SELECT pg_sleep(0.005)")
    compute(TURN)


class Page(Actor, name="overload.Page"):
    async def serve(self) -> None:
        await query_and_compute()


class Visits(DurableActor[int], name="overload.Visits"):
    async def serve(self) -> None:
        compute(TURN)
        self.state += 1


@app.get("/{route}/{key}")
async def respond(route: str, key: int) -> Response:
    try:
        if route == "plain":
            async with asyncio.timeout(TIMEOUT):
                await query_and_compute()
        else:
            await app.state.node.ref(Page if route == "awaiting" else Visits, key).serve()
    except CallError, TimeoutError:
        return Response(status_code=503)
    return Response()


async def server(database: str, other_work: float) -> None:
    """Serve the routes, and hold the loop for `other_work` seconds in each iteration."""
    config = NodeConfig(ask_timeout=TIMEOUT)
    node = Node(cluster=f"overload-{os.getpid()}", discovery=[], tls=False, store=database, config=config)
    app.state.node = node
    app.state.pool = await open_pool(database)
    async with node:
        with socket.create_server(("127.0.0.1", 0), backlog=2048) as listener:
            web = uvicorn.Server(uvicorn.Config(app, log_level="error", timeout_keep_alive=600))
            serving = asyncio.create_task(web.serve([listener]))
            ready(str(listener.getsockname()[1]))
            while other_work:
                compute(other_work)
                await asyncio.sleep(0)
            await serving


class Proxy:
    """Sends requests as a reverse proxy does: on an idle connection, or else on a new one."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def connect(self, count: int) -> None:
        """Open connections in advance."""
        for _ in range(count):
            self._idle.append(await asyncio.open_connection("127.0.0.1", self._port))

    async def get(self, path: str) -> bool:
        """Return whether a request has succeeded. The responses have no body."""
        reader, writer = self._idle.pop() if self._idle else await asyncio.open_connection("127.0.0.1", self._port)
        writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        self._idle.append((reader, writer))
        return head.startswith(b"HTTP/1.1 200")

    def close(self) -> None:
        for _, writer in self._idle:
            writer.close()


async def offer(port: int, route: str, load: float, connections: int) -> Goodput:
    """Offer one burst and the calm after it."""
    rng = random.Random(1)
    proxy = Proxy(port)
    offered: Counter[float] = Counter()
    good: Counter[float] = Counter()

    async def request(key: int, due: float, phase_end: float) -> None:
        has_succeeded = await proxy.get(f"/{route}/{key}")
        if due >= phase_end - MEASURED:
            offered[phase_end] += 1
            good[phase_end] += has_succeeded and time.monotonic() <= due + TIMEOUT

    await proxy.connect(connections)
    await proxy.get(f"/{route}/0")  # on the last connection, so the server has accepted all
    due = time.monotonic()
    burst_end = due + BURST
    calm_end = burst_end + CALM
    async with asyncio.TaskGroup() as requests:
        for rate, phase_end in ((load / TURN, burst_end), (CALM_LOAD / TURN, calm_end)):
            while (due := due + rng.expovariate(rate)) < phase_end:
                await asyncio.sleep(due - time.monotonic())
                requests.create_task(request(rng.randrange(KEYS), due, phase_end))
    proxy.close()
    return Goodput(good[burst_end] / min(offered[burst_end], MEASURED / TURN), good[calm_end] / offered[calm_end])


def main(arguments: list[str]) -> int:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks overload web", description=__doc__)
    parser.add_argument("routes", nargs="*", metavar="ROUTE", help=f"any of {', '.join(ROUTES)}; default all")
    parser.add_argument("--other", type=numbers, default="0,5", help="milliseconds of other work (default 0,5)")
    parser.add_argument("--load", type=float, default=2.0, help="multiple of the capacity (default 2)")
    parser.add_argument("--connections", type=int, default=800, help="opened in advance (default 800)")
    options = parser.parse_args(arguments)
    if unknown := set(options.routes) - set(ROUTES):
        parser.error(f"no such route: {', '.join(sorted(unknown))}; there are {', '.join(ROUTES)}")
    try:
        with postgresql_server() as database:
            print(f"{'':10}other {options.load:4g}x after")
            for route in options.routes or ROUTES:
                for other in options.other:
                    with Child("benchmarks.overload.web", database.address, str(other / 1000)) as child:
                        goodput = run(offer(int(child.address), route, options.load, options.connections))
                    print(f"{route:10}{other:5g} {goodput.burst:5.2f} {goodput.after:5.2f}", flush=True)
    except NoServer as error:
        print(f"Not measured: {error}")
        return 1
    print(machine())
    return 0


if __name__ == "__main__":
    run(server(sys.argv[2], float(sys.argv[3])))
