"""Measure the cost of reports to a node: ``python -m benchmarks observing``.

All times are CPU time, and medians. Exits with 1 if a goal is missed.
"""

import argparse
import asyncio
import gc
from collections.abc import Awaitable, Callable
from functools import partial
from statistics import median
from time import thread_time

from benchmarks.costs.paired import Operation, percent_lost, relative_rate
from ringcast import Actor, Node, NodeConfig, tell


class Counter(Actor, name="observing:Counter", idle_after=None):
    async def add(self) -> None:
        pass

    async def hang(self) -> None:
        await asyncio.sleep(3600)


async def timed(work: Callable[[], Awaitable[object]], meanwhile: Callable[[], Awaitable[object]]) -> list[float]:
    """Return the milliseconds that `work` takes in all, and the longest for which it holds the loop."""
    runs: list[list[float]] = []
    for _ in range(3):
        await asyncio.sleep(1)  # a report is reused for this long
        task, steps = asyncio.ensure_future(work()), list[float]()
        while not task.done():
            began = thread_time()
            await asyncio.sleep(0)
            steps.append((thread_time() - began) * 1000)
            await meanwhile()
        task.result()
        runs.append(steps)
    return [median(map(sum, runs)), median(map(max, runs))]


async def rate(node: Node, call: Operation, is_observed: bool) -> float:
    node._instance.reports.stop()
    return await relative_rate(
        call, node._instance.reports.report if is_observed else partial(asyncio.sleep, 0), batch=500
    )


async def measure(rounds: int, actors: int) -> bool:
    met: list[bool] = []

    def say(what: str, value: float, goal: float, unit: str = "ms") -> None:
        met.append(value <= goal)
        print(f"{what:64}{value:8.1f} {unit:2}  goal {goal:g}{'' if met[-1] else '  MISSED'}", flush=True)

    async def activate(count: int = 1) -> None:
        first = int(node.stats()["activations"])
        for key in range(first, first + count):
            await node.ref(Counter, key).add()

    async def longest_queue() -> None:
        found = await node._instance.reports.answer("actors", {"sort": "waiting", "limit": 10})
        assert max(row["mailbox"] for row in found["actors"]) == 4

    async with Node(cluster="observing", discovery=[], config=NodeConfig(drain_timeout=0.1)) as node:
        add = node.ref(Counter, 0).add
        for name, call in (("tells", lambda: tell(add)), ("asks", add)) if rounds else ():
            lost, error = await percent_lost(partial(rate, node, call), rounds)
            say(f"local {name} lost to a report each second (±{error:.1f})", lost, 2, "%")
        gc.disable()  # its pauses depend on the number of actors, not on reports
        for name, size, work, goals in (
            ("report", actors // 10, node._instance.reports.report, (500, 2)),
            ("longest queue", actors, longest_queue, (3000, 5)),
        ):
            await activate(size - int(node.stats()["actors"]))
            for _ in range(5):
                await tell(node.ref(Counter, size // 2).hang)
            total, held = await timed(work, lambda: activate(0))
            say(f"{name} of {size:,} actors", total, goals[0])
            say("  longest hold of the loop", held, goals[1])
            say("  the same while actors are being activated", (await timed(work, activate))[1], goals[1])
    return all(met)


def main(arguments: list[str]) -> int:
    parser = argparse.ArgumentParser(prog="python -m benchmarks observing", description=__doc__)
    parser.add_argument("--rounds", type=int, default=20, help="0 leaves out the rates")
    parser.add_argument("--actors", type=int, default=1_000_000)
    options = parser.parse_args(arguments)
    return 0 if asyncio.run(measure(options.rounds, options.actors)) else 1
