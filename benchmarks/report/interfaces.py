"""The table of interfaces: one call at a time, with a small and a large value that the handler returns.

All settings are the defaults, and times are by the clock, so that a limit which makes callers wait shows here. The
actor runs in another process, except for the local call and `own_node()`. The gateway runs there too, under uvicorn.
Its caller sends prepared JSON on one connection, and does not parse the response.
"""

import asyncio
import contextlib
import http.client
import json
import socket
import sys
import time
from collections.abc import Awaitable, Callable
from functools import partial
from statistics import median
from typing import Any

import uvicorn

import ringcast
from benchmarks.calls.conversation import History, conversation
from benchmarks.harness.child import Child, ready
from benchmarks.harness.comparison import duration, markdown
from ringcast import Actor, Client, Node, Seeds
from ringcast.http import gateway

MODULE = "benchmarks.report.interfaces"
CLUSTER = "interfaces"
ROUNDS = 7
ROUND_SECONDS = 0.2

VALUES: dict[str, tuple[str, Any]] = {
    "An integer": ("number", 1),
    "50 nested models": ("history", conversation("models", 50)),
    "1 MB of text": ("text", "tea " * 250_000),
}
"""For each column, the handler and its argument."""

Timer = Callable[[str, Any, float], Awaitable[float]]
"""Takes a handler's name, its argument and the seconds of a round. Returns the seconds of one call."""


class Echo(Actor, name="benchmarks.Echo", expose=True):
    async def number(self, value: int) -> int:
        return value

    async def history(self, value: History) -> History:
        return value

    async def text(self, value: str) -> str:
        return value


class InWorker:
    """An isolated object that calls its node."""

    def seconds_per_call(self, handler: str, value: Any, seconds: float) -> float:
        return _blocking_calls(ringcast.own_node(), handler, value, seconds)


class Isolating(Actor, name="benchmarks.Isolating"):
    async def on_start(self) -> None:
        self._worker = await self.context.isolate(InWorker)

    async def seconds_per_call(self, handler: str, value: Any, seconds: float) -> float:
        return await self._worker.call(InWorker.seconds_per_call, handler, value, seconds)


async def _async_calls(caller: Node | Client, handler: str, value: Any, seconds: float) -> float:
    method = getattr(caller.ref(Echo, 1), handler)
    assert await method(value) == value
    began = time.perf_counter()
    calls = 0
    while (elapsed := time.perf_counter() - began) < seconds:
        await method(value)
        calls += 1
    return elapsed / calls


def _repeated(call: Callable[[], object], seconds: float) -> float:
    began = time.perf_counter()
    calls = 0
    while (elapsed := time.perf_counter() - began) < seconds:
        call()
        calls += 1
    return elapsed / calls


def _blocking_calls(client: Any, handler: str, value: Any, seconds: float) -> float:
    call = partial(client.call, getattr(client.ref(Echo, 1), handler), value)
    assert call() == value
    return _repeated(call, seconds)


def _requests(web: http.client.HTTPConnection, handler: str, value: Any, seconds: float) -> float:
    plain = value.model_dump(mode="json") if isinstance(value, History) else value
    body = json.dumps({"value": plain}).encode()

    def post() -> bytes:
        web.request("POST", f"/Echo/1/{handler}", body, {"Content-Type": "application/json"})
        response = web.getresponse()
        assert response.status == 200, response.read()
        return response.read()

    assert json.loads(post()) == plain
    return _repeated(post, seconds)


async def table(is_quick: bool) -> str:
    async with contextlib.AsyncExitStack() as stack:
        address, port = stack.enter_context(Child(MODULE)).address.split()
        lone = await stack.enter_async_context(Node(cluster=f"{CLUSTER}-lone", discovery=[]))
        member = Node(cluster=CLUSTER, discovery=[Seeds([address])], bootstrap="join", hosts=[])
        await stack.enter_async_context(member)
        client = await stack.enter_async_context(Client([address], cluster=CLUSTER))
        blocking = stack.enter_context(ringcast.connect([address], cluster=CLUSTER))
        web = stack.enter_context(contextlib.closing(http.client.HTTPConnection("127.0.0.1", int(port))))
        timers: dict[str, Timer] = {
            "A ref, on the same node": partial(_async_calls, lone),
            "A ref, on another node": partial(_async_calls, member),
            "`own_node()` in a worker process": lone.ref(Isolating, 1).seconds_per_call,
            "`Client`": partial(_async_calls, client),
            "`connect()`": lambda *args: asyncio.to_thread(_blocking_calls, blocking, *args),
            "The HTTP gateway": lambda *args: asyncio.to_thread(_requests, web, *args),
        }
        times: dict[tuple[str, str], list[float]] = {(row, column): [] for row in timers for column in VALUES}
        for _ in range(1 if is_quick else ROUNDS):
            for (row, column), rounds in times.items():
                rounds.append(await timers[row](*VALUES[column], 0.01 if is_quick else ROUND_SECONDS))
    lines = [[row, *(duration(median(times[row, column]) * 1e6) for column in VALUES)] for row in timers]
    return markdown(["Interface", *VALUES], lines)


async def serve() -> None:
    async with Node(cluster=CLUSTER, discovery=[]) as node:
        listener = socket.create_server(("127.0.0.1", 0))
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        app = gateway(node, [Echo], authenticate=None)
        config = uvicorn.Config(app, log_level="error", lifespan="off", timeout_keep_alive=300)
        ready(f"{node.address} {listener.getsockname()[1]}")
        await uvicorn.Server(config).serve([listener])


if __name__ == "__main__" and sys.argv[1:] == ["server"]:
    ringcast.run(serve())
