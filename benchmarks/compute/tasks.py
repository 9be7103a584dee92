"""Tasks on two workers, beside `ProcessPoolExecutor`."""

from __future__ import annotations

import asyncio
import multiprocessing
import os
import statistics
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Executor, ProcessPoolExecutor
from functools import partial
from typing import Any

import ringcast

from ._comparison import Comparison, medians

PEER = "ProcessPoolExecutor"


class Echo(ringcast.Actor):
    async def ping(self) -> None:
        pass


def increment(number: int) -> int:
    return number + 1


def compute(seconds: float) -> None:
    end = time.process_time() + seconds
    while time.process_time() < end:
        pass


def submitted(pool: Executor, function: Callable[[Any], object], items: list[Any]) -> float:
    began = time.perf_counter()
    for future in [pool.submit(function, item) for item in items]:
        future.result()
    return time.perf_counter() - began


def mapped(pool: Executor, count: int, chunksize: int) -> float:
    began = time.perf_counter()
    results = list(pool.map(increment, range(count), chunksize=chunksize))
    seconds = time.perf_counter() - began
    assert results == list(range(1, count + 1))
    return seconds


async def ask_beside(node: ringcast.Node, pool: Executor, seconds: float) -> float:
    """Return the median time of an ask in microseconds, while both workers of `pool` compute."""
    echo, times = node.ref(Echo, 0), list[float]()
    busy = asyncio.gather(*(asyncio.wrap_future(pool.submit(compute, seconds)) for _ in range(2)))
    while not busy.done():
        await asyncio.sleep(0.001)
        began = time.perf_counter()
        await echo.ping()
        times.append(time.perf_counter() - began)
    return statistics.median(times) * 1e6


async def on_a_node(options: dict[str, Any], peer: Executor, rounds: int, scale: float) -> Comparison:
    async with ringcast.Node(**options) as node:
        asks = [[await ask_beside(node, pool, scale / 2) for pool in (node.executor(), peer)] for _ in range(rounds)]
    ours, theirs = map(statistics.median, zip(*asks, strict=True))
    return Comparison("an ask while two workers compute", "µs", ours, "beside other processes", theirs, at_most=2)


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "warning")
    options: dict[str, Any] = {"cluster": "bench-tasks", "discovery": [], "config": ringcast.NodeConfig(task_slots=2)}
    with ProcessPoolExecutor(2, multiprocessing.get_context("spawn")) as peer:
        with ringcast.Executor(**options) as pool:
            for warmed in (pool, peer):
                submitted(warmed, compute, [0.2] * 4)
            few, some, many = (max(2, int(count * scale)) for count in (200, 5000, 100_000))
            small, long = (increment, list(range(some))), (compute, [0.02] * few)
            for name, count, goal, ours, theirs in (
                ("submits of x + 1", some, 2, partial(submitted, pool, *small), partial(submitted, peer, *small)),
                ("items of a map", many, 0.5, partial(mapped, pool, many, 1), partial(mapped, peer, many, 1000)),
                ("tasks of 20 ms", few, 0.9, partial(submitted, pool, *long), partial(submitted, peer, *long)),
            ):
                rates = [count / seconds for seconds in medians(rounds, ours, theirs)]
                yield Comparison(f"{count:,} {name}", "per s", rates[0], PEER, rates[1], at_least=goal)
            uneven = [2 * scale, *[0.02 * scale] * 99]
            for place, items, limit in (("first", uneven, 2.3), ("last", uneven[::-1], 3.3)):
                (seconds,) = medians(rounds, partial(submitted, pool, compute, items))
                yield Comparison(f"99 short tasks, and a long one {place}", "s", seconds, at_most=limit * scale)
        yield ringcast.run(on_a_node(options, peer, rounds, scale))
