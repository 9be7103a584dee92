"""What does a blocking call cost beside the async client's? ``python -m benchmarks.costs.blocking``.

A node runs in another process. Both clients ask the same actor over TLS, one call at a time, in alternating rounds, and
each figure is the median of the rounds' medians. The async client runs on uvloop, the faster loop. The goal is a ratio
of at most 2; the exit code is 1 if it is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Callable
from statistics import median
from typing import NamedTuple

import uvloop

from ringcast import Actor, Client, Node, connect

GOAL = 2.0


class Till(Actor, name="benchmarks.Till", expose=True):
    """An actor whose handler has a branch and a call."""

    async def charge(self, cents: int) -> int:
        """Return the amount to pay."""
        return abs(cents) if cents else 0


class Cost(NamedTuple):
    """Microseconds per call: elapsed, and of the calling process's CPU time."""

    elapsed: float
    cpu: float


def cost_of(round_: Callable[[], list[float]]) -> Cost:
    """Run one round, which returns the seconds of each call."""
    began = time.process_time()
    seconds = round_()
    return Cost(median(seconds) * 1e6, (time.process_time() - began) / len(seconds) * 1e6)


def compare(address: str, cluster: str, rounds: int, calls: int) -> tuple[Cost, Cost]:
    """Return the cost of an awaited call and of a blocking one."""
    client = Client(address, cluster=cluster)

    async def awaited() -> list[float]:
        till, seconds = client.ref(Till, "front"), list[float]()
        for cents in range(calls):
            began = time.perf_counter()
            await till.charge(cents)
            seconds.append(time.perf_counter() - began)
        return seconds

    def blocking() -> list[float]:
        till, seconds = shop.ref(Till, "front"), list[float]()
        for cents in range(calls):
            began = time.perf_counter()
            shop.call(till.charge, cents)
            seconds.append(time.perf_counter() - began)
        return seconds

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner, connect(address, cluster=cluster) as shop:
        runner.run(client.start())
        pairs = [(cost_of(lambda: runner.run(awaited())), cost_of(blocking)) for _ in range(rounds + 1)][1:]
        runner.run(client.close())
    one, other = (Cost(*map(median, zip(*costs, strict=True))) for costs in zip(*pairs, strict=True))
    return one, other


async def serve(cluster: str) -> None:
    """Run a node until standard input ends."""
    async with Node(cluster=cluster, discovery=[]) as node:
        print(node.address, flush=True)
        await asyncio.to_thread(sys.stdin.read)


def main() -> int:
    """Measure, and print one line for each client."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=15)
    parser.add_argument("--calls", type=int, default=300, help="in each round")
    parser.add_argument("--serve", metavar="CLUSTER", help=argparse.SUPPRESS)
    options = parser.parse_args()
    os.environ.setdefault("RINGCAST_LOG", "warning")
    if options.serve:
        uvloop.run(serve(options.serve))
        return 0
    cluster = f"blocking-calls-{os.getpid()}"
    command = [sys.executable, "-m", "benchmarks.costs.blocking", "--serve", cluster]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as node:
        assert node.stdout is not None
        awaited, blocking = compare(node.stdout.readline().strip(), cluster, options.rounds, options.calls)
    for name, cost in (("awaited", awaited), ("blocking", blocking)):
        print(f"{name:9}{cost.elapsed:6.0f} µs per call, {cost.cpu:4.0f} µs of the caller's CPU time")
    ratio = blocking.elapsed / awaited.elapsed
    print(f"ratio    {ratio:6.2f} (goal: at most {GOAL})")
    return int(ratio > GOAL)


if __name__ == "__main__":
    sys.exit(main())
