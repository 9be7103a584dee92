"""Time a full garbage collection of a node with many idle actors: ``python -m benchmarks.full_collections``.

Each kind of actor gets a process of its own, which freezes its modules as `ringcast.run` does, and activates the
actors. The figure is the CPU time of `gc.collect`, as the median of five. Durable actors use SQLite, so their rows are
not on Python's heap. The last columns divide the lease by that time, and assume that it grows in proportion.
"""

import argparse
import asyncio
import gc
import multiprocessing
import os
import statistics
import sys
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from dataclasses import dataclass, field
from typing import NamedTuple

from ringcast import Actor, After, DurableActor, Node

LEASE = 2.0
"""Seconds, in the default profile."""

CPU_LIMITS = (1.0, 0.5, 0.25)
CALLERS = 64


@dataclass
class Line:
    product: str
    count: int = 1


@dataclass
class Basket:
    lines: list[Line] = field(default_factory=list[Line])


def three_lines() -> list[Line]:
    return [Line(f"product-{number}") for number in range(3)]


class Counter(Actor, name="collections.Counter", idle_after=None):
    async def visit(self) -> None:
        self.count = 1


class PlainCart(Actor, name="collections.PlainCart", idle_after=None):
    async def visit(self) -> None:
        self.basket = Basket(three_lines())


class DurableCart(DurableActor[Basket], name="collections.DurableCart", idle_after=None):
    async def visit(self) -> None:
        self.state.lines = three_lines()


class RemindedCart(DurableCart, name="collections.RemindedCart", idle_after=None):
    async def visit(self) -> None:
        await super().visit()
        await self.context.remind("abandoned", After(86_400), self.visit)


KINDS: dict[str, type[Counter | PlainCart | DurableCart]] = {
    "Plain, with a number": Counter,
    "Plain, with four records": PlainCart,
    "Durable, with four records": DurableCart,
    "The same, with a reminder": RemindedCart,
}


class Collection(NamedTuple):
    """The objects that a full collection visits, and its CPU time."""

    objects: int
    seconds: float


async def _activate_and_collect(kind: str, count: int, store: str) -> Collection:
    keys = iter(range(count))

    async def call_each() -> None:
        for key in keys:
            await node.ref(KINDS[kind], key).visit()

    async with Node(discovery=[], listen="127.0.0.1:0", secret=os.urandom(32), store=store) as node:
        gc.freeze()
        await asyncio.gather(*(call_each() for _ in range(CALLERS)))
        times: list[float] = []
        for _ in range(5):
            began = time.thread_time()
            gc.collect()
            times.append(time.thread_time() - began)
            await asyncio.sleep(0.1)
        return Collection(len(gc.get_objects()), statistics.median(times))


def measure(kind: str, count: int) -> Collection:
    with tempfile.TemporaryDirectory() as folder:
        return asyncio.run(_activate_and_collect(kind, count, f"sqlite:///{folder}/store.db"))


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--actors", type=int, default=100_000)
    count: int = parser.parse_args(arguments).actors
    os.environ.setdefault("RINGCAST_LOG", "error")

    limits = " | ".join(f"{cores:g} cores" for cores in CPU_LIMITS)
    print(f"| Idle actors | Objects each | Collection of {count:,} | {limits} |")
    for kind in KINDS:
        with ProcessPoolExecutor(1, multiprocessing.get_context("spawn")) as process:
            objects, seconds = process.submit(measure, kind, count).result()
        most = " | ".join(f"{round(count * cores * LEASE / seconds, -3):,.0f}" for cores in CPU_LIMITS)
        print(f"| {kind} | {objects / count:.0f} | {seconds:.2f} s | {most} |", flush=True)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
