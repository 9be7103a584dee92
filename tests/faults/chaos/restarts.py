"""Starts and stops nodes in one process, on each real store, and looks for a stop that hangs and for what piles up.

Each node leaves while callers keep using its store, and some of them are cancelled in the middle of a request. Every
fifth node shares its cluster with a second one. Nothing may be left that was not there after the first five.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import tempfile
import threading
import time
import uuid
from collections.abc import AsyncGenerator
from typing import Any, NamedTuple, cast

import asyncpg
import redis.asyncio

from benchmarks.servers import NoServer, postgresql_server, redis_server
from ringcast import DurableActor, Node, NodeConfig, RingcastError, Seeds, using

from .figures import Figure, seconds

__all__ = ["starts_and_stops"]

CONFIG = NodeConfig(drain_timeout=1, profile="lan")

HANG = 8.0
"""Seconds from which a stop counts as hanging. `docker stop` waits for 10."""

GIVE_UP, QUIET_PERIOD = 60.0, 10.0
"""Seconds after which a round ends the scenario, and for which threads and connections may outlast their node."""

PAIR_EVERY = 5


class Order(DurableActor[int], name="chaos.Order"):
    """Saves a reply and sends a message with each call."""

    async def place(self) -> None:
        await self.context.send(self.context.ref(Order, "totals").count)

    async def count(self) -> None:
        self.state += 1


class Held(NamedTuple):
    """The resources that this process holds. The connections are counted by the store's server."""

    connections: int
    threads: int
    descriptors: int
    tasks: int

    def __str__(self) -> str:
        return "; ".join(map(str, self))

    def exceeds(self, other: Held) -> bool:
        return any(mine > theirs for mine, theirs in zip(self, other, strict=True))


async def starts_and_stops(rounds: int) -> AsyncGenerator[Figure]:
    """Run the rounds on SQLite and, if they are installed, on PostgreSQL and Redis."""
    with tempfile.TemporaryDirectory() as folder:
        for figure in await _on(f"sqlite:///{folder}/state.db", "SQLite", rounds):
            yield figure
    for name, start in (("PostgreSQL", postgresql_server), ("Redis", redis_server)):
        try:
            with start() as server:
                figures = await _on(server.address, name, rounds)
        except NoServer as error:
            figures = [Figure(f"starts and stops on {name}", f"not here: {error}")]
        for figure in figures:
            yield figure


async def _on(store: str, name: str, rounds: int) -> list[Figure]:
    for number in range(PAIR_EVERY):  # imports and thread pools come with the first use
        await _round(store, number)
    before = await _held(store)
    stops = [took for number in range(rounds) for took in await _round(store, number)]
    end = time.monotonic() + QUIET_PERIOD
    while (after := await _held(store)).exceeds(before) and time.monotonic() < end:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    return [
        Figure(f"{len(stops)} stops on {name}", seconds(stops), f"each within {HANG:.0f} s", max(stops) < HANG),
        Figure(
            "  connections; threads; descriptors; tasks", str(after), f"at most {before}", not after.exceeds(before)
        ),
    ]


async def _round(store: str, number: int) -> list[float]:
    """Start one node or two, and have them leave under load. Return the seconds that each stop took."""
    nodes = [Node(cluster=f"chaos-{os.getpid()}", discovery=[], store=store, config=CONFIG)]
    async with asyncio.timeout(GIVE_UP):
        await nodes[0].start()
        if number % PAIR_EVERY == PAIR_EVERY - 1:
            seeds = Seeds([nodes[0].address])
            nodes.append(Node(cluster=nodes[0].cluster, discovery=[seeds], store=store, config=CONFIG))
            await nodes[1].start()
            await nodes[1].wait_for_members(2)
        await nodes[-1].ref(Order, "totals").count()
        callers = [asyncio.create_task(_call(nodes[-1], caller)) for caller in range(4)]
        await asyncio.sleep(number % 11 * 0.005)
        for task in callers[:2]:
            task.cancel()
        stops: list[float] = []
        for node in nodes:
            began = time.monotonic()
            await node.leave()
            stops.append(time.monotonic() - began)
        await asyncio.wait(callers[:2])
        await asyncio.gather(*callers[2:])
    return stops


async def _call(node: Node, caller: int) -> None:
    with contextlib.suppress(RingcastError):
        while True:
            if caller == 0:
                await node.queue("mails", int).put(1)
            elif caller == 1:
                await node.dict("carts", int).set(1, 1)
            else:
                await using(node.ref(Order, caller), idempotency_key=uuid.uuid4().hex).place()


async def _held(store: str) -> Held:
    own = threading.active_count(), len(os.listdir("/dev/fd")), len(asyncio.all_tasks())
    return Held(await _connections(store), *own)


async def _connections(store: str) -> int:
    """Return the number of the server's connections, without the one that asks."""
    if store.startswith("postgresql:"):
        connection = await cast("Any", asyncpg).connect(store)
        try:
            query = "SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend'"
            return int(await connection.fetchval(query)) - 1
        finally:
            await connection.close()
    if store.startswith("redis:"):
        async with cast("Any", redis.asyncio.Redis).from_url(store) as client:
            return int((await client.info("clients"))["connected_clients"]) - 1
    return 0
