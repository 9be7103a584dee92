"""Dask's cluster on two nodes, and ringcast's own tasks, beside `distributed.LocalCluster` with two workers."""
# pyright: basic

from __future__ import annotations

import asyncio
import contextlib
import importlib
import itertools
import os
import statistics
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import numpy

import ringcast.dask

from ._comparison import Comparison

distributed, dataframe, pandas = map(importlib.import_module, ("distributed", "dask.dataframe", "pandas"))
PARTS = 8


async def timed(work: Callable[[], Awaitable[object]]) -> float:
    began = time.perf_counter()
    await work()
    return time.perf_counter() - began


async def in_turns(rounds: int, *works: Callable[[], Awaitable[object]]) -> list[float]:
    """Return the median seconds of each, not counting a first round."""
    taken = [[await timed(work) for work in works] for _ in range(rounds + 1)]
    return [statistics.median(column) for column in zip(*taken[1:], strict=True)]


async def shuffles(rounds: int, rows: int, *clients: Any) -> list[float]:
    def part(seed: int, run: int = 0) -> Any:
        return pandas.DataFrame(numpy.random.default_rng(seed).random((rows // PARTS, 4)), columns=list("kabc"))

    async def shuffle(client: Any) -> None:
        frame = dataframe.from_map(part, range(PARTS), meta=whole[:0], run=next(runs))
        shuffled = frame.set_index("k", divisions=[n / PARTS for n in range(PARTS + 1)])
        future = client.compute(shuffled.map_partitions(lambda it: it[it.a < 0.001]))
        assert (await future).equals(expected)

    runs = itertools.count()  # gives each run other keys, or Dask would reuse the last result
    whole = pandas.concat(map(part, range(PARTS)))
    expected = whole[whole.a < 0.001].set_index("k").sort_index()
    return await in_turns(rounds, *(partial(shuffle, client) for client in clients))


async def compare(rounds: int, rows: int, count: int) -> list[Comparison]:
    a_node = partial(ringcast.Node, cluster="bench-dask", config=ringcast.NodeConfig(task_slots=1))
    a_client = partial(distributed.Client, asynchronous=True, set_as_default=False)
    loopback = {"host": "127.0.0.1", "dashboard_address": "127.0.0.1:0", "silence_logs": "ERROR"}
    async with contextlib.AsyncExitStack() as stack:
        enter = stack.enter_async_context
        local = await enter(distributed.LocalCluster(n_workers=2, threads_per_worker=1, asynchronous=True, **loopback))
        peer, node = await enter(a_client(local)), await enter(a_node(discovery=[]))
        async with ringcast.dask.cluster(node) as address, a_client(address) as client:
            await enter(a_node(discovery=[ringcast.Seeds([node.address])]))
            joined = await timed(partial(client.wait_for_workers, 2, timeout=60))
            with importlib.import_module("dask").config.set({"dataframe.shuffle.method": "p2p"}):
                shuffled = await shuffles(rounds, rows, client, peer)
        ours, theirs = await in_turns(
            rounds,
            lambda: asyncio.gather(*(node.submit(abs, n) for n in range(count))),
            lambda: peer.gather(peer.map(abs, range(count), pure=False)),
        )
    return [
        Comparison("a node that joins has a Dask worker after", "s", joined, at_most=5),
        Comparison(f"set_index of {rows:,} rows", "s", shuffled[0], "LocalCluster", shuffled[1], at_most=1.1),
        Comparison(f"{count:,} small tasks by node.submit", "per s", count / ours, "dask.distributed", count / theirs),
    ]


def measure(rounds: int, scale: float) -> list[Comparison]:
    os.environ.setdefault("RINGCAST_LOG", "warning")
    return asyncio.run(compare(rounds, max(10_000, int(4_000_000 * scale)), max(10, int(1000 * scale))))
