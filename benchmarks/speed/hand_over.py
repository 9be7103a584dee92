"""A node with 100,000 active durable actors leaves, while another process calls them. The store is SQLite."""

from __future__ import annotations

import asyncio
import itertools
import os
import random
import statistics
import sys
import tempfile
import time
from collections.abc import Iterator

import ringcast
from benchmarks.comparison import Comparison
from ringcast import DurableActor, Node, Seeds
from ringcast.actors.actor import actor_type

CALLERS, PAUSE = 16, 0.005
"""The tasks that call random actors during the leave, and the seconds that each sleeps between its calls."""


class Meter(DurableActor[int], name="speed.Meter"):
    async def add(self, amount: int) -> int:
        self.state += amount
        return self.state


def _keys_of(node: Node, owner: str, count: int) -> list[int]:
    kinds = node._parts.host.kinds
    kind = kinds.of(actor_type(Meter))
    return list(itertools.islice((key for key in itertools.count() if kinds.owner_or_none(kind, key) == owner), count))


async def _add_to_all(node: Node, keys: list[int], amount: int) -> int:
    """Call each actor, 256 at a time, and return the sum of their states."""

    async def call(some: list[int]) -> int:
        return sum([await node.ref(Meter, key).add(amount) for key in some])

    return sum(await asyncio.gather(*(call(keys[first::256]) for first in range(256))))


async def serve(cluster: str, seed: str, store: str, count: int) -> None:
    """Run the node that leaves. It prints its id when its actors are active, and later the seconds of its leave."""
    async with Node(cluster=cluster, discovery=[Seeds([seed])], store=store, bootstrap="join") as node:
        await node.wait_for_members(2, 60)
        await _add_to_all(node, _keys_of(node, node.id, count), 1)
        print(node.id, flush=True)
        await asyncio.to_thread(sys.stdin.read)
        began = time.perf_counter()
    print(time.perf_counter() - began, flush=True)


async def _round(store: str, count: int, *, reads_all: bool) -> tuple[float, float, float]:
    """Return the seconds of the leave, of the longest call, and of activating all actors again."""
    async with Node(cluster=f"bench-{os.getpid()}", discovery=[], hosts=[__name__], store=store) as node:
        code = f"import ringcast, {__name__} as m; ringcast.run(m.serve{(node.cluster, node.address, store, count)!r})"
        pipe = asyncio.subprocess.PIPE
        process = await asyncio.create_subprocess_exec(sys.executable, "-c", code, stdin=pipe, stdout=pipe)
        assert process.stdout is not None
        leaver = (await process.stdout.readline()).decode().strip()
        assert leaver, "the other node has failed"
        keys, waits = _keys_of(node, leaver, count), list[float]()

        async def call() -> None:
            while process.returncode is None:
                began = time.perf_counter()
                await node.ref(Meter, random.choice(keys)).add(1)
                waits.append(time.perf_counter() - began)
                await asyncio.sleep(PAUSE)

        calling = asyncio.gather(*(call() for _ in range(CALLERS)))
        await asyncio.sleep(0.2)
        printed, _ = await process.communicate(b"\n")
        await calling
        began = time.perf_counter()
        if reads_all:
            assert await _add_to_all(node, keys, 0) == count + len(waits), "a save was lost or repeated"
        return float(printed), max(waits), time.perf_counter() - began


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "error")
    count = int(100_000 * scale)
    with tempfile.TemporaryDirectory() as folder:
        taken = [
            ringcast.run(_round(f"sqlite:///{folder}/{number}.db", count, reads_all=number == 0))
            for number in range(rounds)
        ]
    leave, wait, _ = map(statistics.median, zip(*taken, strict=True))
    yield Comparison(f"a node with {count:,} durable actors leaves", "s", leave, at_most=10)
    yield Comparison("the longest call meanwhile", "s", wait, at_most=0.25)
    yield Comparison("activating all of them on the other node", "s", taken[0][2])
