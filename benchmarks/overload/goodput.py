"""Measure goodput against offered load, in virtual time: ``python -m benchmarks overload goodput``.

Calls arrive at random times, whatever became of earlier ones: for 6 s at a multiple of the capacity, and then for 8 s
at 0.3 of it. A call is good if it is answered within 1 s of its planned arrival. A cell has the good calls among those
that arrived in the burst's last 4 s, divided by the lesser of load and capacity. It can exceed 1, because the last of
them are answered after the burst. "after" is the lowest share of good calls in the last 4 s of the row's trials.

"other" is the milliseconds for which another task computes in each iteration of the actors' event loop. The capacity
does not allow for that, so 1.00 is out of reach there. The "plain" rows have no actors, but a lock for each key under
`asyncio.timeout`. The runtime's own work takes no virtual time, so the figures are the same on every machine, and show
only the rules of overload. Exits with 1 if a goal is missed.
"""

import argparse
import asyncio
import random
import time
from collections import Counter, defaultdict
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from benchmarks.growth.svg import curves
from ringcast import Actor, CallError, DurableActor, Node, handler, retry, using
from ringcast.testing import cluster, run

TURN = 0.005
QUERY = 0.02
TIMEOUT = 1.0
CALM_LOAD = 0.3
MEASURED = 4.0
"""The seconds at the end of the burst, and of the calm after it, whose calls are counted."""

RECOVERED = 0.99
"""The goal at half load, and after any burst."""
GOALS = {(2.0, 0.0): 0.85, (2.0, 5.0): 0.6, (10.0, 0.0): 0.6}
"""The goals during a burst, by load and milliseconds of other work. None counts beyond `Trial.sustainable`."""


def compute(seconds: float) -> None:
    """Hold the event loop, in virtual time."""
    time.sleep(seconds)


async def work(wait: float, seconds: float) -> None:
    """Wait as for a query, and then compute."""
    if wait:
        await asyncio.sleep(wait)
    compute(seconds)


class Desk(Actor, name="overload.Desk"):
    """Does the work in each of the ways in which a handler can."""

    async def serve(self, wait: float, seconds: float) -> None:
        await work(wait, seconds)

    @handler(read_only=True)
    async def read(self, wait: float, seconds: float) -> None:
        await work(wait, seconds)

    async def in_tasks(self, wait: float, seconds: float) -> None:
        await asyncio.gather(work(wait, seconds / 2), work(wait, seconds / 2))

    async def delegate(self, wait: float, seconds: float) -> None:
        await self.context.ref(Desk, f"behind {self.context.key}").serve(wait, seconds)


class Till(DurableActor[int], name="overload.Till"):
    """Does the work, and saves its state."""

    async def serve(self, wait: float, seconds: float) -> None:
        await work(wait, seconds)
        self.state += 1

    @handler(shares_commit=True)
    async def share(self, wait: float, seconds: float) -> None:
        await work(wait, seconds)
        self.state += 1


@dataclass(frozen=True)
class Workload:
    """The calls of one row.

    Attributes:
        cls: The actor class, or None for plain asyncio.
        wait: Seconds for which a handler awaits before it computes.
        turn: Seconds of computing for each call.
        route: The part of `turn` that the caller spends, so that a rejected request costs something too.
    """

    cls: type[Actor] | None = Desk
    method: str = "serve"
    keys: int = 1000
    wait: float = 0.0
    turn: float = TURN
    route: float = 0.0
    is_remote: bool = False


ROWS = {
    "hot": Workload(keys=1),
    "many": Workload(),
    "awaiting": Workload(wait=QUERY),
    "remote-hot": Workload(keys=1, is_remote=True),
    "remote": Workload(is_remote=True),
    "durable": Workload(Till),
    "route": Workload(route=0.05 * TURN),
    "remote-awaiting": Workload(wait=QUERY, is_remote=True),
    "durable-awaiting": Workload(Till, wait=QUERY),
    "read-only": Workload(method="read", wait=QUERY),
    "read-only-hot": Workload(method="read", keys=1, wait=QUERY),
    "shared-commits": Workload(Till, "share", keys=20, wait=0.002),
    "tasks": Workload(method="in_tasks", wait=QUERY),
    "nested": Workload(method="delegate", wait=QUERY),
    "cheap": Workload(keys=20_000, turn=0.0002),
    "plain": Workload(None),
    "plain-awaiting": Workload(None, wait=QUERY),
}

PLOTTED = {
    "ringcast": ("many", 0.0),
    "ringcast, awaiting": ("awaiting", 0.0),
    "ringcast, busy loop": ("many", 0.005),
    "plain asyncio": ("plain", 0.0),
}


class Goodput(NamedTuple):
    """The good calls as a share of those that could have been good, during a burst and after it."""

    burst: float
    after: float


@dataclass
class Trial:
    """One burst at `load` times the capacity, and the calm after it. All times are in seconds."""

    workload: Workload
    load: float
    other_work: float = 0.0
    retries: bool = False
    burst: float = 6.0
    calm: float = 8.0
    seed: int = 1

    def __post_init__(self) -> None:
        self._locks: defaultdict[int, asyncio.Lock] = defaultdict(asyncio.Lock)
        self._offered: Counter[str] = Counter()
        self._good: Counter[str] = Counter()
        self._is_over = False

    @property
    def sustainable(self) -> float:
        """The share of the capacity that is left once the callers have computed `route` for every offered call.

        For the row "route" at ten times the capacity, that takes half of the loop, and leaves 0.53. A result exceeds it
        only by the calls that are answered after the burst, whose number depends on the queue's length at that moment.
        """
        route_share = self.workload.route / self.workload.turn
        return (1 - self.load * route_share) / (1 - route_share)

    async def measure(self) -> Goodput:
        """Play the trial. It must run in virtual time."""
        async with cluster(1) as nodes:
            caller = await nodes.add(hosts=[]) if self.workload.is_remote else nodes.node(0)
            await nodes.settled()
            await nodes.degrade_store(delay=0.004)
            other_work = asyncio.create_task(nodes.node(0).run(self._do_other_work))
            await caller.run(self._offer)
            self._is_over = True
            await other_work
        possible = min(self._offered["burst"], MEASURED / self.workload.turn)
        return Goodput(self._good["burst"] / possible, self._good["after"] / self._offered["after"])

    async def _do_other_work(self, node: Node) -> None:
        while self.other_work and not self._is_over:
            compute(self.other_work)
            await asyncio.sleep(0)

    async def _offer(self, node: Node) -> None:
        rng = random.Random(self.seed)
        began = time.monotonic()
        arrival = 0.0
        async with asyncio.TaskGroup() as calls:
            while True:
                load = self.load if arrival < self.burst else CALM_LOAD
                arrival += rng.expovariate(load / self.workload.turn)
                if arrival >= self.burst + self.calm:
                    return
                if (early := began + arrival - time.monotonic()) > 0:
                    await asyncio.sleep(early)
                key = rng.randrange(self.workload.keys)
                calls.create_task(self._call(node, key, began + arrival, self._phase(arrival)))

    def _phase(self, arrival: float) -> str:
        if self.burst - MEASURED <= arrival < self.burst:
            return "burst"
        return "after" if arrival >= self.burst + self.calm - MEASURED else "not counted"

    async def _call(self, node: Node, key: int, due: float, phase: str) -> None:
        workload = self.workload
        self._offered[phase] += 1
        compute(workload.route)
        arguments = (workload.wait, workload.turn - workload.route)
        try:
            if workload.cls is None:
                async with asyncio.timeout(TIMEOUT), self._locks[key]:
                    await work(*arguments)
            else:
                method = getattr(using(node.ref(workload.cls, key), timeout=TIMEOUT), workload.method)
                await (retry(method, *arguments) if self.retries else method(*arguments))
        except CallError, TimeoutError:
            return
        self._good[phase] += time.monotonic() <= due + TIMEOUT


def meets_goals(trial: Trial, goodput: Goodput) -> bool:
    """Return whether a trial has met its goals. A retried call is late, so retries have no goal under overload."""
    if trial.workload.cls is None:
        return True
    if trial.load <= 0.5:
        return min(goodput) >= RECOVERED
    goal = 0.0 if trial.retries else GOALS.get((trial.load, trial.other_work * 1000), 0.0)
    return goodput.burst >= min(goal, trial.sustainable) and goodput.after >= RECOVERED


def plot(loads: tuple[float, ...] = (0.25, 0.5, 1.0, 1.5, 2.0, 5.0, 10.0)) -> str:
    """Measure the lines of the manual's plot, and return it as SVG."""
    lines: dict[str, list[tuple[float, float]]] = {}
    for label, (row, other_work) in PLOTTED.items():
        lines[label] = []
        for load in loads:
            goodput = run(Trial(ROWS[row], load, other_work).measure)
            lines[label].append((load, goodput.burst * min(load, 1.0) / TURN))
    return curves(
        "Calls answered in time", "offered load, as a multiple of the capacity", "per second", lines, top=1 / TURN
    )


def numbers(text: str) -> list[float]:
    """Parse a list such as ``0.5,1,2``."""
    return [float(number) for number in text.split(",")]


def main(arguments: list[str]) -> int:
    """Measure, and print the table."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks overload goodput", description=__doc__)
    parser.add_argument("rows", nargs="*", metavar="ROW", help=f"any of {', '.join(ROWS)}; default all")
    parser.add_argument("--other", type=numbers, default="0,5", help="milliseconds of other work (default 0,5)")
    parser.add_argument("--loads", type=numbers, default="0.5,2,10", help="multiples of capacity (default 0.5,2,10)")
    parser.add_argument("--retry", action="store_true", help="call through ringcast.retry, with 30 s of calm")
    parser.add_argument("--plot", type=Path, help="write the manual's plot to this SVG file, and print no table")
    options = parser.parse_args(arguments)
    if unknown := set(options.rows) - set(ROWS):
        parser.error(f"no such row: {', '.join(sorted(unknown))}; there are {', '.join(ROWS)}")
    if options.plot:
        options.plot.write_text(plot(), encoding="utf-8")
        return 0

    has_missed = False
    calm = 30.0 if options.retry else 8.0
    print(f"{'':17}other", *(f"{load:4g}x" for load in options.loads), "after")
    for name in options.rows or ROWS:
        for other in options.other:
            trials = [Trial(ROWS[name], load, other / 1000, options.retry, calm=calm) for load in options.loads]
            results = [run(trial.measure) for trial in trials]
            cells = [f"{result.burst:5.2f}" for result in results]
            cells.append(f"{min(result.after for result in results):5.2f}")
            if not all(map(meets_goals, trials, results, strict=True)):
                has_missed = True
                cells.append("missed")
            print(f"{name:17}{other:5g}", *cells, flush=True)
    return int(has_missed)
