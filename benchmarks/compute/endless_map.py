"""The memory of a map over an endless generator, during the minute after its reader has stopped."""

from __future__ import annotations

import asyncio
import itertools
import multiprocessing
import os
from collections.abc import Callable, Iterator
from concurrent.futures import ProcessPoolExecutor
from typing import Any

import psutil

import ringcast

from ._comparison import Comparison

WORKLOADS: dict[str, tuple[Callable[[Any], object], Callable[[int], object]]] = {
    "numbers": (abs, int),
    "short texts": (str, int),
    "texts of 1,000 Greek letters": (str.upper, lambda _: "λ" * 1000),
    "integers of 1 kB": (abs, lambda number: number << 8000),
    "results of 1 kB": (os.urandom, lambda _: 1000),
    "results of 1 MB": (os.urandom, lambda _: 1_000_000),
    "items and results of 30 kB": (bytes, lambda _: os.urandom(30_000)),
}
"""The function of the map, and what makes its item from a number."""


async def _peak_growth(name: str, seconds: float) -> float:
    (function, item), memory = WORKLOADS[name], psutil.Process().memory_info
    config = ringcast.NodeConfig(task_slots=2)
    async with ringcast.Node(cluster=f"bench-{os.getpid()}", discovery=[], config=config) as node:
        peak = before = memory().rss
        async with node.map(function, (item(number) for number in itertools.count())) as results:
            await anext(results)
            for _ in range(120):
                await asyncio.sleep(seconds / 120)
                peak = max(peak, memory().rss)
    return float(peak - before) / (1 << 20)


def _run(name: str, seconds: float) -> Comparison:
    growth = ringcast.run(_peak_growth(name, seconds))
    return Comparison(f"{name}: peak growth within {seconds:g} s", "MiB", growth, at_most=100)


def measure(rounds: int, scale: float) -> Iterator[Comparison]:
    """Run each workload once, all at the same time and each in its own process."""
    os.environ.setdefault("RINGCAST_LOG", "error")
    with ProcessPoolExecutor(len(WORKLOADS), multiprocessing.get_context("spawn"), max_tasks_per_child=1) as processes:
        yield from processes.map(_run, WORKLOADS, itertools.repeat(60 * scale))
