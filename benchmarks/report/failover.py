"""The table of failover times. Each trial has a new cluster of real processes, whose oldest node fails."""

import asyncio
import uuid
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import NamedTuple

from benchmarks.calls.stage import Process, Stage
from benchmarks.harness.comparison import markdown

TRIALS = 5
STAGGER_SECONDS = 0.7
"""The trials mostly wait, so they overlap. Their faults are this far apart, so that they rarely compete for a core."""


class Scenario(NamedTuple):
    nodes: int
    split_brain: str
    signal: str


SCENARIOS = {
    "One of three nodes shuts down": Scenario(3, "majority", "SIGTERM"),
    "One of three nodes is killed": Scenario(3, "majority", "SIGKILL"),
    "One of three nodes stops responding": Scenario(3, "majority", "SIGSTOP"),
    'One of two nodes is killed, with `split_brain="store"`': Scenario(2, "store", "SIGKILL"),
    'One of two nodes stops responding, with `split_brain="store"`': Scenario(2, "store", "SIGSTOP"),
    'One of two nodes stops responding, with `split_brain="continue"`': Scenario(2, "continue", "SIGSTOP"),
}


class FailoverStage(Stage):
    async def failover_seconds(self, scenario: Scenario, trials: int) -> list[float]:
        callers = await asyncio.gather(*(self._start_cluster(scenario) for _ in range(trials)))
        await asyncio.gather(*(caller.ask("warm up", scenario.signal) for caller in callers))
        faults = [caller.ask("round", scenario.signal, n * STAGGER_SECONDS) for n, caller in enumerate(callers)]
        return [seconds for _, seconds in await asyncio.gather(*faults)]

    async def _start_cluster(self, scenario: Scenario) -> Process:
        """Return the youngest node, which makes the calls."""
        cluster = uuid.uuid4().hex
        store = await self._database(cluster, "failover") if scenario.split_brain == "store" else ""
        command = ("calls.failover_node", cluster, scenario.split_brain, store, str(scenario.nodes))
        first = await self._start(*command)
        others = [await self._start(*command, first.address, str(first.process.pid)) for _ in range(scenario.nodes - 1)]
        return others[-1]


async def table(is_quick: bool) -> str:
    lines: list[list[str]] = []
    for title, scenario in SCENARIOS.items():
        with TemporaryDirectory() as folder:
            async with FailoverStage(Path(folder), 1) as stage:
                seconds = await stage.failover_seconds(scenario, 1 if is_quick else TRIALS)
        lines.append([title, f"{median(seconds):.2f} s", f"{max(seconds):.2f} s"])
    return markdown(["Failure", "Median", "Slowest"], lines)
