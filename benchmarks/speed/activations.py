"""Activating keyed actors, calling them among a million others, and the pause of one when a node joins.

Each setting has a process of its own: *embedded* uses `asyncio.run`, and *up* uses `ringcast.run` like ``ringcast up``.
Costs are processor time and include the garbage collector's.
"""

from __future__ import annotations

import asyncio
import gc
import json
import os
import statistics
import sys
import time
import uuid
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import Any

from benchmarks.child import Child, ready
from benchmarks.comparison import Comparison
from benchmarks.counters import Simple
from benchmarks.ours import resident_bytes
from benchmarks.workloads import BATCH
from ringcast import Actor, Labels, Node, Seeds, run

MODULE = "benchmarks.speed.activations"
FEW, NEW, MOVING, MANY = 1_000, 10_000, 100_000, 1_000_000
CALLS = 30_000
GAP = 0.001
"""Seconds between two calls to the actor that does not move."""


class Resident(Actor, placement=Labels(role="owner")):
    """Stays on the first node, whatever joins."""

    async def ping(self) -> None:
        pass


def a_node(cluster: str, seed: str = "", **options: Any) -> Node:
    return Node(
        cluster=cluster, discovery=[Seeds([seed])] if seed else [], bootstrap="join" if seed else "auto", **options
    )


async def in_turn(node: Node, keys: Sequence[int]) -> float:
    """Call the actors one after the other; return the microseconds per call."""
    began = time.thread_time()
    for key in keys:
        await node.ref(Simple, key).count()
    return (time.thread_time() - began) * 1e6 / len(keys)


async def gathered(call: Callable[[int], Awaitable[int]], keys: Sequence[int]) -> float:
    """Make `BATCH` calls at a time, each in a task; return the microseconds per call."""
    began = time.thread_time()
    for first in range(0, len(keys), BATCH):
        await asyncio.gather(*map(call, keys[first : first + BATCH]))
    return (time.thread_time() - began) * 1e6 / len(keys)


class CollectorTime:
    """An entry of `gc.callbacks` that adds up the seconds of full collections."""

    seconds = 0.0

    def __call__(self, phase: str, info: dict[str, int]) -> None:
        if info["generation"] == 2:
            self.seconds += time.thread_time() * (-1 if phase == "start" else 1)


async def nothing(key: int) -> int:
    return key


async def populate(cluster: str, rounds: int, scale: float) -> None:
    """Grow one node from `FEW` actors to `MANY`, and report the costs on the way."""
    new, many = max(int(NEW * scale), 100), int(MANY * scale)
    hot = [key % FEW for key in range(int(CALLS * scale))]
    alive = 0

    def fresh(count: int) -> range:
        nonlocal alive
        alive += count
        return range(alive - count, alive)

    def call(key: int) -> Awaitable[int]:
        return node.ref(Simple, key).count()

    async def median(measurement: Callable[[], Awaitable[float]]) -> float:
        return statistics.median([await measurement() for _ in range(rounds)])

    async with a_node(cluster) as node:
        await in_turn(node, fresh(FEW))
        costs = {"bare": await median(lambda: gathered(nothing, range(new)))}
        costs["warm few"] = await median(lambda: gathered(call, hot))
        costs["new few"] = await median(lambda: in_turn(node, fresh(new)))
        costs["gathered"] = await median(lambda: gathered(call, fresh(new)))
        gc.collect()
        before, rest = resident_bytes(), fresh(max(many - alive, new))
        gc.callbacks.append(collector := CollectorTime())
        costs["new many"] = await in_turn(node, rest)  # the whole growth, so that no full collection is left out
        costs["collecting"] = collector.seconds * 1e6 / len(rest)
        costs["bytes"] = (resident_bytes() - before) / len(rest)
        costs["warm many"] = await median(lambda: gathered(call, hot))
        ready(json.dumps(costs))
        await asyncio.Event().wait()


async def own(cluster: str, actors: int) -> None:
    async with a_node(cluster, labels={"role": "owner"}) as node:
        await in_turn(node, range(actors))
        ready(node.address)
        await asyncio.Event().wait()


async def join(cluster: str, seed: str) -> None:
    """Join, and report from when to when this took, including the hand-over of actors."""
    node = a_node(cluster, seed)
    began = time.monotonic()
    async with node:
        await in_turn(node, range(-20, 0))
        while node.stats()["partitions_opening"]:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        ready(json.dumps([began, time.monotonic()]))
        await asyncio.Event().wait()


async def probe(cluster: str, seed: str) -> tuple[float, float, float]:
    """Return the longest and the median call during a join, and the longest in as much time afterwards, in ms."""
    calls: list[tuple[float, float]] = []

    async def call_until(done: asyncio.Future[Any]) -> None:
        while not done.done():
            sent = time.monotonic()
            await resident.ping()
            calls.append((sent, (time.monotonic() - sent) * 1e3))
            await asyncio.sleep(GAP)

    async with a_node(cluster, seed, hosts=[]) as node:
        resident = node.ref(Resident, 0)
        await resident.ping()
        await call_until(joining := asyncio.create_task(asyncio.to_thread(Child, MODULE, None, "join", cluster, seed)))
        with joining.result() as joiner:
            began, ended = json.loads(joiner.address)
            during = [took for sent, took in calls if sent + took / 1e3 >= began]
            calls.clear()
            await call_until(asyncio.create_task(asyncio.sleep(ended - began)))
            await node.leave()
    return max(during), statistics.median(during), max(took for _, took in calls)


def a_cluster() -> str:
    return f"activations-{uuid.uuid4().hex[:8]}"


def pauses(actors: int) -> tuple[float, float, float]:
    with Child(MODULE, None, "own", cluster := a_cluster(), str(actors)) as owner:
        taken: tuple[float, float, float] = run(probe(cluster, owner.address))
    return taken


def measure(rounds: int, scale: float) -> Iterable[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "error")
    many = f"{int(MANY * scale):,}"
    for setting in ("up", "embedded"):
        with Child(MODULE, None, setting, a_cluster(), str(rounds), str(scale)) as child:
            costs: dict[str, float] = json.loads(child.address)
        rate = {name: 1e6 / costs[name] for name in ("new few", "gathered", "bare")}
        yield Comparison(f"{setting}: activations, one after the other", "/s", rate["new few"], at_least=150_000)
        yield Comparison(f"{setting}: activations, a task for each (S1)", "/s", rate["gathered"], at_least=150_000)
        yield Comparison(f"{setting}: the same tasks doing nothing", "/s", rate["bare"])
        yield Comparison(f"{setting}: memory of an activation", "bytes", costs["bytes"], at_most=1000)
        name = f"{setting}: calls to {FEW:,} actors with {many} alive"
        yield Comparison(name, "µs", costs["warm many"], f"with {FEW:,}", costs["warm few"], at_most=1.2)
        name = f"{setting}: calls to new actors, up to {many}"
        yield Comparison(name, "µs", costs["new many"], "the first ones", costs["new few"], at_most=1.2)
        yield Comparison("of that, in full garbage collections", "µs", costs["collecting"])
    for actors in sorted({FEW, max(int(MOVING * scale), FEW)}):
        longest, usual, calm = map(statistics.median, zip(*(pauses(actors) for _ in range(rounds)), strict=True))
        yield Comparison(f"a node joins, {actors:,} actors: longest call to one that stays", "ms", longest, at_most=2)
        yield Comparison("the median call meanwhile", "ms", usual)
        yield Comparison("the longest call in as much time without a join", "ms", calm)


def serve(role: str, cluster: str, *more: str) -> None:
    if role == "own":
        run(own(cluster, int(more[0])))
    elif role == "join":
        run(join(cluster, more[0]))
    else:
        (run if role == "up" else asyncio.run)(populate(cluster, int(more[0]), float(more[1])))


if __name__ == "__main__":
    serve(*sys.argv[3:])
