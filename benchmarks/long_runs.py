"""Measures what the age of a run costs: the wake-up after many rounds, and the stall while a long history loads.

    python -m benchmarks.long_runs [--rounds 100000] [--steps 100000]

* One run continues as new 100 times, and another `--rounds` times. Then both wait. Their wake-ups take turns, and the
  medians of processor time, the peaks of allocated memory, and the stored bytes are compared.
* One run has a tenth of `--steps` in its history, and another all of them. A callback that reschedules itself sees the
  processor time of each iteration of the event loop, from the message that wakes the actor until its answer. The
  garbage collector's share of an iteration is shown apart, since that depends on the whole heap.

The store is an SQLite file.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import tempfile
import tracemalloc
from collections.abc import Mapping
from statistics import median
from time import thread_time
from typing import Any

from ringcast import DurableActor, Node, NodeConfig, handler, tell
from ringcast.actors.actor import actor_type

WAKEUPS = 9
BATCH = 500

waiting: asyncio.Queue[None] = asyncio.Queue()
"""Gets an item whenever an execution has come to its final wait."""
stopped: asyncio.Queue[None] = asyncio.Queue()
"""Gets an item whenever an activation has ended."""


class Poller(DurableActor[bool], name="bench.Poller", idle_after=0.05):
    """Has runs that grow old, and then wait for ever."""

    @handler(resumable=True)
    async def in_rounds(self, left: int) -> None:
        """Take one step in each round."""
        await self.context.step("poll", bytes, 200)
        if left:
            await self.context.continue_as_new(left - 1)
        await self._wait()

    @handler(resumable=True)
    async def in_one_round(self, steps: int) -> None:
        """Take all steps in one history. They go side by side in batches, so that building it takes few writes."""
        for first in range(0, steps, BATCH):
            await asyncio.gather(*(self.context.step(f"poll {n}", bytes, 200) for n in range(first, first + BATCH)))
        await self._wait()

    async def _wait(self) -> None:
        waiting.put_nowait(None)
        await self.context.until(lambda: self.state, name="end")

    async def wake(self) -> None:
        """Do nothing."""

    async def on_stop(self, reason: str) -> None:
        """Report that the actor leaves memory."""
        stopped.put_nowait(None)


async def until_unloaded() -> None:
    """Wait until the one active run has come to its final wait, and its actor has left memory."""
    await waiting.get()
    await stopped.get()
    await asyncio.sleep(0.1)


async def stored_bytes(node: Node, key: int) -> int:
    """Return the size of the keys and values of an actor's items."""
    store = node._parts.store
    items = await store.items(store.row_of(actor_type(Poller), key), "", 256)
    return sum(len(name) + len(value) for name, value in items)


async def measure_rounds(node: Node, rounds: int) -> None:
    """Print the costs of waking a run after `rounds` rounds, against those after 100."""
    ages = (100, rounds)
    for age in ages:
        await tell(node.ref(Poller, age).in_rounds, age)
        await until_unloaded()
    seconds: dict[int, list[float]] = {age: [] for age in ages}
    for age in ages * WAKEUPS:
        before = thread_time()
        await node.ref(Poller, age).wake()
        seconds[age].append(thread_time() - before)
        await until_unloaded()
    memory: dict[int, float] = {}
    for age in ages:
        tracemalloc.start()
        await node.ref(Poller, age).wake()
        memory[age] = tracemalloc.get_traced_memory()[1]
        tracemalloc.stop()
        await until_unloaded()
    compare("wake-up, ms", {age: median(seconds[age]) * 1000 for age in ages}, "rounds")
    compare("peak memory of a wake-up, bytes", memory, "rounds")
    compare("stored bytes", {age: await stored_bytes(node, age) for age in ages}, "rounds")


class StallMeter:
    """Finds the iteration of the event loop that takes the most processor time, with and without collections."""

    def __init__(self) -> None:
        self.longest = 0.0
        self.longest_without_collector = 0.0
        self._collecting = 0.0
        self._last = thread_time()
        self._handle = asyncio.get_running_loop().call_soon(self._tick)
        gc.callbacks.append(self._count_collection)

    def _count_collection(self, phase: str, _: Any) -> None:
        self._collecting += thread_time() if phase == "stop" else -thread_time()

    def _tick(self) -> None:
        now = thread_time()
        self.longest = max(self.longest, now - self._last)
        self.longest_without_collector = max(self.longest_without_collector, now - self._last - self._collecting)
        self._collecting = 0.0
        self._last = now
        self._handle = asyncio.get_running_loop().call_soon(self._tick)

    def stop(self) -> None:
        """End the measurement."""
        self._handle.cancel()
        gc.callbacks.remove(self._count_collection)


async def measure_loading(node: Node, steps: int) -> None:
    """Print the longest stall while a history of `steps` steps loads and is replayed, against a tenth of that."""
    stalls: dict[int, float] = {}
    own_stalls: dict[int, float] = {}
    for length in (steps // 10, steps):
        poller = node.ref(Poller, -length)
        await tell(poller.in_one_round, length)
        await until_unloaded()
        meters: list[StallMeter] = []
        for _ in range(3):
            gc.collect()
            meters.append(StallMeter())
            await poller.wake()
            meters[-1].stop()
            await until_unloaded()
        stalls[length] = median(meter.longest for meter in meters) * 1000
        own_stalls[length] = median(meter.longest_without_collector for meter in meters) * 1000
    compare("longest stall, ms", stalls, "steps")
    compare("the same without the garbage collector, ms", own_stalls, "steps")


def compare(what: str, figures: Mapping[int, float], unit: str) -> None:
    """Print the figures for two sizes, and their ratio."""
    (small, few), (large, many) = figures.items()
    print(f"{what}: {few:,.1f} at {small:,} {unit}, {many:,.1f} at {large:,}; ratio {many / few:.2f}", flush=True)


async def main() -> None:
    """Run both measurements. A size of 0 leaves one out."""
    parser = argparse.ArgumentParser(description="Measure what the age of a run costs.")
    parser.add_argument("--rounds", type=int, default=100_000)
    parser.add_argument("--steps", type=int, default=100_000)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder:
        config = NodeConfig(ask_timeout=600, task_slots=0)
        async with Node(discovery=[], store=f"sqlite:///{folder}/runs.db", config=config) as node:
            if options.rounds:
                await measure_rounds(node, options.rounds)
            if options.steps:
                await measure_loading(node, options.steps)


if __name__ == "__main__":
    asyncio.run(main())
