"""ringcast's side: ``with_ringcast CLUSTER local|server|ADDRESS [hooked|unsampled|clear]``. ``clear`` has no TLS."""

import asyncio
import itertools
import os
import sys
from collections.abc import Awaitable, Callable
from contextvars import ContextVar
from pathlib import Path
from typing import Any

import ringcast
from ringcast import TEMPORARY, Local, Node, NodeConfig, Seeds, props, run, tell, using

from .actors import Bouncer, Clerk, Till
from .conversation import SENT, TALKERS
from .order import ORDER, Order, price
from .worker import CENTS, GROUP, IN_FLIGHT, Call, IdleMemory, Load, serve

REQUEST_ID = ContextVar[str]("request_id")


async def empty_middleware(call: object, proceed: Callable[[], Awaitable[object]]) -> object:
    return await proceed()


async def bare_handler(cents: int) -> int:
    await asyncio.sleep(0)
    return price(cents) if cents else 0


async def pydantic_alone(cents: int) -> Order:
    there = Order.model_validate(ORDER.model_dump())
    return Order.model_validate(there.model_dump())


def enter_unsampled_trace() -> None:
    from opentelemetry import context, trace
    from opentelemetry.sdk.trace import TracerProvider

    trace.set_tracer_provider(TracerProvider())
    context.attach(trace.set_span_in_context(trace.NonRecordingSpan(trace.SpanContext(1, 1, True))))


def loads_of(node: Node, in_flight: int) -> dict[str, Load]:
    """Return the loads. Where a handler waits, each caller has its own actor, since an actor's turns do not overlap."""
    till, keys = node.ref(Till, "front"), itertools.count()

    def each(call: Call) -> list[Call]:
        return [call] * in_flight

    def through(clerk: Clerk) -> Call:
        return lambda cents: clerk.charge(cents)

    def later(own: Till) -> Call:
        return lambda cents: own.charge_later(cents)

    def echo(value: object) -> Call:
        return lambda _: till.echo(value)

    async def tells(cents: int) -> int:
        for _ in range(GROUP):
            await tell(till.charge, cents)
        return await till.charge(cents)

    async def chain(cents: int) -> int:
        arrival: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        Bouncer.arrivals.append(arrival)
        await tell(node.ref(Bouncer, "one").bounce, node.ref(Bouncer, "other"), GROUP - 1)
        await arrival
        return cents

    async def spawn(cents: int, on: Local | None = None) -> int:
        child = await node.spawn(props(Till), restart=TEMPORARY, on=on)
        answer = await child.charge(cents)
        await node.stop(child)
        return answer

    async def reconnect(cents: int) -> int:
        for link in node._parts.peers.links.values():  # nothing public cuts a connection
            assert link.connection is not None
            link.connection.abort("cut by the benchmark")
        return await till.charge(cents)

    return {
        "plain": Load(each(lambda cents: till.charge(cents))),
        "single": Load([lambda cents: till.charge(cents)]),
        "tell": Load([tells]),
        "tell-chain": Load([chain]),
        "spawn": Load([spawn], first=50),
        "spawn-local": Load([lambda cents: spawn(cents, Local())], first=50),
        "keyword": Load(each(lambda cents: till.charge(cents=cents))),
        "using": Load(each(lambda cents: using(till, timeout=30).charge(cents))),
        "timeout": Load(each(lambda cents: till.charge_in_time(cents))),
        "read_only": Load(each(lambda cents: till.quote(cents))),
        "second": Load([through(node.ref(Clerk, key)) for key in range(in_flight)]),
        "suspends": Load([later(node.ref(Till, f"own {key}")) for key in range(in_flight)]),
        "model": Load(each(lambda _: till.confirm(ORDER)), ORDER),
        **{kind: Load([echo(it)] * TALKERS, it, first=0) for kind, it in SENT.items()},
        "first": Load([lambda cents: node.ref(Till, next(keys)).charge(cents)]),
        "connect": Load([reconnect]),
        "task": Load([lambda cents: asyncio.create_task(bare_handler(cents))]),
        "pydantic": Load([pydantic_alone], ORDER),
    }


async def main(cluster: str, role: str, variant: str = "") -> None:
    options: dict[str, Any] = {"discovery": []}
    is_caller = role not in ("local", "server")
    if is_caller:
        options = {"discovery": [Seeds([role])], "bootstrap": "join", "hosts": []}
    if variant == "hooked":
        options |= {"carry": [REQUEST_ID], "middleware": [empty_middleware]}
    if variant == "unsampled":
        options["config"] = NodeConfig(tracing=True)
        enter_unsampled_trace()
    if variant == "clear":
        options["tls"] = False
    async with Node(cluster=cluster, **options) as node:
        if is_caller:
            await node.ref(Till, "front").charge(0)  # connects
        REQUEST_ID.set("4f1c2a9e7b3d4c58a6e0d1f2b3c4d5e6")
        loads = loads_of(node, IN_FLIGHT if is_caller else 1)

        async def start_actors(count: int) -> None:
            for _ in range(count):
                await loads["first"].callers[0](CENTS)

        await serve({**loads, "memory": IdleMemory(start_actors, os.getpid())}, node.address)


if __name__ == "__main__":
    assert Path(ringcast.__file__).resolve().is_relative_to(Path.cwd().resolve()), "another ringcast was imported"
    run(main(*sys.argv[1:]))
