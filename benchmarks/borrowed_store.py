"""Compares a node that borrows another process's SQLite file with a node that has the file itself.

    python -m benchmarks.borrowed_store [--rounds 5] [--scale 1] [--folder DIR]

The measured node makes all calls and hosts all actors and jobs. When it borrows, a second process on the loopback has
the file. The two alternate, each round with new nodes and a new file. The folder should be on a real disk.
"""

import argparse
import asyncio
import subprocess
import sys
import tempfile
from collections.abc import Awaitable, Callable
from statistics import median
from time import perf_counter
from unittest import mock

from benchmarks.harness.comparison import Comparison, comparison_table
from ringcast import DurableActor, Node, NodeConfig, Seeds, job, run
from ringcast.runtime.node.options import Options

CLUSTER = "borrowed-store"
CALLERS = 64
KEYS = 1000
CONFIG = NodeConfig(task_slots=0)

Costs = dict[str, float]
"""The microseconds of one operation, by workload."""


class Count(DurableActor[list[int]], name="bench.BorrowedCount"):
    """A counter."""

    async def add(self) -> None:
        """Change the state."""
        self.state[:] = [sum(self.state) + 1]


@job(name="bench.borrowed_nothing", concurrency=CALLERS)
async def nothing() -> None:
    """Do nothing."""


async def cost_of(operation: Callable[[int], Awaitable[object]], count: int, callers: int) -> float:
    """Return the microseconds for each of `count` operations, which `callers` tasks share."""
    numbers = iter(range(count))

    async def call() -> None:
        for number in numbers:
            await operation(number)

    began = perf_counter()
    await asyncio.gather(*(call() for _ in range(callers)))
    return (perf_counter() - began) * 1e6 / count


async def measure(node: Node, scale: float) -> Costs:
    """Run each workload once."""

    def add(number: int) -> Awaitable[None]:
        return node.ref(Count, number % KEYS).add()

    async def run_job(number: int) -> None:
        await (await node.enqueue(nothing)).result()

    await cost_of(add, KEYS, CALLERS)
    await cost_of(run_job, CALLERS, CALLERS)
    return {
        f"Saved calls to {KEYS:,} keys, {CALLERS} callers": await cost_of(add, int(20_000 * scale), CALLERS),
        "Saved calls, one caller": await cost_of(add, int(1000 * scale), 1),
        f"Empty jobs, enqueued and awaited by {CALLERS} callers": await cost_of(run_job, int(2000 * scale), CALLERS),
    }


async def with_own_file(store: str, scale: float) -> Costs:
    """Measure a node that has the file."""
    async with Node(cluster=CLUSTER, discovery=[], store=store, config=CONFIG) as node:
        return await measure(node, scale)


async def with_borrowed_file(hub: str, scale: float) -> Costs:
    """Measure a node that borrows the file of the node at an address."""
    with mock.patch.object(Options, "is_local", False):  # A node on the loopback would have a default store.
        async with Node(cluster=CLUSTER, discovery=[Seeds([hub])], bootstrap="join", config=CONFIG) as node:
            await asyncio.sleep(1)  # for the view in which it has opened the store
            return await measure(node, scale)


async def lend(store: str) -> None:
    """Run the node that has the file, until the standard input ends."""
    with mock.patch.object(Options, "is_local", False):
        async with Node(cluster=CLUSTER, discovery=[], store=store, hosts=[], config=CONFIG) as node:
            print(node.address, flush=True)
            await asyncio.to_thread(sys.stdin.read)


def one_round(folder: str, scale: float) -> tuple[Costs, Costs]:
    """Return the costs with a borrowed file, and with the node's own."""
    command = [sys.executable, "-m", "benchmarks.borrowed_store", "--lend", f"sqlite:///{folder}/lent.db"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as hub:
        assert hub.stdout is not None
        borrowed = run(with_borrowed_file(hub.stdout.readline().strip(), scale))
    return borrowed, run(with_own_file(f"sqlite:///{folder}/own.db", scale))


def main() -> None:
    """Measure, and print the table of the manual."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--scale", type=float, default=1.0, help="A factor for the number of operations.")
    parser.add_argument("--folder", help="Where the files are made. By default, in the temporary folder.")
    parser.add_argument("--lend", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.lend:
        run(lend(options.lend))
        return

    rounds: list[tuple[Costs, Costs]] = []
    for _ in range(options.rounds):
        with tempfile.TemporaryDirectory(dir=options.folder) as folder:
            rounds.append(one_round(folder, options.scale))
    comparisons: list[Comparison] = []
    for title in rounds[0][0]:
        borrowed, own = (median(costs[title] for costs in side) for side in zip(*rounds, strict=True))
        comparisons.append(Comparison(title, borrowed, "its own file", own))
    print(comparison_table(comparisons))


if __name__ == "__main__":
    main()
