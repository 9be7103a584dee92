"""Spawning and restarting the children of one supervisor, on two nodes in two processes.

The ring places the children, so about half run on each node. Each has an argument and an `on_start`. A measurement ends
when all children have started.

Children stop and start strictly in order, so control passes to the other node after every second child. A restart
therefore takes one round trip per two children; the last row shows what as many remote asks take.
"""

from __future__ import annotations

import asyncio
import os
import statistics
import sys
import time
import uuid
from collections.abc import Iterable, Sequence

from benchmarks.child import Child, ready
from benchmarks.comparison import Comparison
from ringcast import Actor, ChildSpec, Labels, Node, OneForAll, Seeds, Supervisor, props, run, tell

CHILDREN = 100_000
DECLARED = 10_000
IN_TURN = 1_000
IN_FLIGHT = 256
SIDES = ("here", "there")


class Worker(Actor):
    starts = 0

    def __init__(self, number: int) -> None:
        self.number = number

    async def on_start(self) -> None:
        Worker.starts += 1

    async def trip(self) -> None:
        raise RuntimeError("the benchmark restarts this actor's siblings")


class Gauge(Actor):
    async def starts(self) -> int:
        return Worker.starts


class Crew(Supervisor, supervision=OneForAll()):
    def __init__(self, declared: int) -> None:
        self._declared = declared

    def children(self) -> Sequence[ChildSpec]:
        return [ChildSpec(props(Worker, number), name=str(number)) for number in range(self._declared)]

    async def hire(self, count: int, in_flight: int) -> None:
        async def add_children(first: int) -> None:
            for number in range(first, count, in_flight):
                await self.add_child(ChildSpec(props(Worker, number), name=str(number)))

        await asyncio.gather(*map(add_children, range(in_flight)))


class Stopwatch:
    """Times the starts of workers on all nodes."""

    def __init__(self, gauges: list[Gauge]) -> None:
        self._gauges = gauges
        self._expected = 0
        self._began = time.perf_counter()

    async def lap(self, starts: int) -> float:
        """Wait for so many further starts, and return the seconds since the previous lap."""
        self._expected += starts
        async with asyncio.timeout(300):
            while sum([await gauge.starts() for gauge in self._gauges]) < self._expected:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
        began, self._began = self._began, time.perf_counter()
        return self._began - began


async def serve(cluster: str) -> None:
    async with Node(cluster=cluster, discovery=[], labels={"side": "there"}) as node:
        ready(node.address)
        await asyncio.Event().wait()


async def drive(cluster: str, seed: str, scale: float, most: int) -> None:
    """Report the seconds per child of each workload."""
    in_turn, declared, children = (max(int(count * scale), 10) for count in (IN_TURN, DECLARED, most))
    async with Node(cluster=cluster, discovery=[Seeds([seed])], bootstrap="join", labels={"side": "here"}) as node:
        gauges = [await node.spawn(props(Gauge), on=Labels(side=side)) for side in SIDES]
        watch = Stopwatch(gauges)
        await tell((await node.spawn(props(Crew, 0))).hire, in_turn, 1)
        each = [await watch.lap(in_turn) / in_turn]
        await node.spawn(props(Crew, declared))
        each.append(await watch.lap(declared) / declared)
        crew = await node.spawn(props(Crew, 0))
        await tell(crew.hire, children, IN_FLIGHT)
        each.append(await watch.lap(children) / children)
        await tell((await crew.child("0")).trip)
        each.append(await watch.lap(children) / children)
        for _ in range(declared // 2):
            await gauges[1].starts()
        each.append(await watch.lap(0) / declared)
        ready(" ".join(map(str, each)))
        await asyncio.Event().wait()


def one_round(scale: float, most: int) -> list[float]:
    cluster = f"spawning-{uuid.uuid4().hex[:8]}"
    with (
        Child(__name__, None, cluster) as server,
        Child(__name__, None, cluster, server.address, str(scale), str(most)) as driver,
    ):
        return [float(seconds) for seconds in driver.address.split()]


def measure(rounds: int, scale: float) -> Iterable[Comparison]:
    # Only the first round has all children, because that takes half a minute.
    taken = [one_round(scale, 0 if number else CHILDREN) for number in range(rounds)]
    in_turn, declared, _, _, trips = map(statistics.median, zip(*taken, strict=True))
    at_once, restart = taken[0][2:4]
    yield Comparison(f"add_child, {IN_FLIGHT} in flight", "/s", 1 / at_once, at_least=20_000)
    yield Comparison("add_child, one after the other", "/s", 1 / in_turn)
    yield Comparison("declared children, started in order", "/s", 1 / declared, at_least=20_000)
    yield Comparison(f"OneForAll restart, per {CHILDREN:,} children", "s", restart * CHILDREN, at_most=10)
    yield Comparison("the same", "s", restart * CHILDREN, "its round trips as asks", trips * CHILDREN)


if __name__ == "__main__":
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stderr.fileno())  # restarts are logged, as by default
    name, *rest = sys.argv[3:]
    run(drive(name, rest[0], float(rest[1]), int(rest[2])) if rest else serve(name))
