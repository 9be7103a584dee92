"""Measure what callers see when nodes die, pause, leave, join or are partitioned: ``make chaos``.

Five node processes run with the LAN profile on the loopback. Scenarios that drop packets use network namespaces (root,
``ip``, ``nft``), and ``n`` and ``s`` to ``u`` need PostgreSQL too.
``python -m tests.faults.chaos a g`` selects scenarios. Exits with 1 if
a promise is broken; figures of speed get no verdict. A full run takes about an hour.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import os
import signal
import sys
import time
from collections.abc import AsyncGenerator, Callable
from dataclasses import dataclass

from rich.console import Console
from rich.table import Table

from benchmarks.harness.machine import machine
from ringcast import run

from .crowded import crowded
from .figures import Figure
from .kills import kills, silences
from .moves import joins, restarts
from .overload import overload
from .partitions import partitions
from .poolers import poolers
from .replicas import replicas
from .restarts import starts_and_stops
from .saves import passivated, saves
from .starved import busy_threads, many_starved, scale_out
from .state import durable
from .stops import stops
from .strain import idle, strain
from .trees import trees
from .writes import writes

__all__ = ["main"]


@dataclass(frozen=True, slots=True)
class Scenario:
    """A fault scenario and its size.

    Attributes:
        what: A one-line description.
        run: Runs the scenario, given a size.
        size: The number of rounds, seconds or actors.
        quick_size: The size for a quick run.
    """

    what: str
    run: Callable[[int], AsyncGenerator[Figure]]
    size: int
    quick_size: int


SCENARIOS = {
    "a": Scenario("an owner is killed", kills, 50, 1),
    "b": Scenario("a machine falls silent", silences, 20, 1),
    "c": Scenario("rolling restart", restarts, 3, 1),
    "d": Scenario("a sixth node joins", joins, 10, 1),
    "e": Scenario("owners are paused", stops, 50, 1),
    "f": Scenario("strain", strain, 120, 6),
    "g": Scenario("partition", partitions, 10, 1),
    "h": Scenario("durable actors", durable, 120, 10),
    "i": Scenario("idle", idle, 60, 5),
    "j": Scenario("the cost of a save", saves, 9, 3),
    "k": Scenario("idle durable actors", passivated, 100_000, 5_000),
    "l": Scenario("a node with many actors is killed", trees, 3, 1),
    "m": Scenario("stale writes and power cuts", writes, 10_000, 1_000),
    "n": Scenario("replicas and a database", replicas, 60, 14),
    "o": Scenario("overload", overload, 60, 15),
    "p": Scenario("nodes start and stop on each store", starts_and_stops, 200, 5),
    "q": Scenario("poolers and proxies", poolers, 60, 12),
    "r": Scenario("many busy actors", crowded, 60, 30),
    "s": Scenario("scaling out under a CPU limit", scale_out, 30, 20),
    "t": Scenario("many nodes under a CPU limit", many_starved, 16, 4),
    "u": Scenario("busy threads under a CPU limit", busy_threads, 60, 15),
}


def markdown(figures: list[Figure]) -> str:
    """Return the table as Markdown, followed by a description of the machine."""
    lines = ["| what | measured | promise | kept |", "| --- | --- | --- | --- |"]
    for figure in figures:
        what = f"- {figure.what.strip()}" if figure.what.startswith(" ") else figure.what
        lines.append(f"| {what} | {figure.measured} | {figure.promise} | {figure.verdict} |")
    return "\n".join([*lines, "", f"{machine()}."])


async def figures_of(scenario: Scenario, size: int, on_figure: Callable[[Figure], None]) -> None:
    """Run a scenario. If it cannot finish, that counts as a broken promise.

    SIGTERM acts like Ctrl-C: all processes and namespaces are removed.
    """
    task = asyncio.current_task()
    assert task is not None, "called from a task"
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    try:
        async with contextlib.aclosing(scenario.run(size)) as figures:
            async for figure in figures:
                on_figure(figure)
    except Exception as error:
        on_figure(Figure(scenario.what, f"not finished: {type(error).__name__}: {error}"[:500], "finishes", False))


def main() -> int:
    parser = argparse.ArgumentParser(prog="make chaos", description=__doc__)
    names = "; ".join(f"{name}: {scenario.what}" for name, scenario in SCENARIOS.items())
    parser.add_argument("scenarios", nargs="*", metavar="NAME", help=f"default all. {names}")
    parser.add_argument("--without", nargs="+", default=[], choices=SCENARIOS, metavar="NAME", help="leave these out")
    parser.add_argument("--rounds", type=int, help="repetitions, or seconds, of each scenario")
    parser.add_argument("--quick", action="store_true", help="run a short version of each scenario")
    parser.add_argument("--markdown", action="store_true", help="print a Markdown table")
    given = parser.parse_args()
    if unknown := set(given.scenarios) - SCENARIOS.keys():
        parser.error(f"there is no {', '.join(sorted(unknown))}")
    if given.rounds is not None and given.rounds < 1:
        parser.error("--rounds takes 1 or more")
    os.environ.setdefault("RINGCAST_LOG", "critical")
    table = Table("what happens", "measured", "promise", "kept", title="effects of faults", show_lines=True)
    found: list[Figure] = []

    def on_figure(figure: Figure) -> None:
        found.append(figure)
        table.add_row(figure.what, figure.measured, figure.promise, figure.verdict)
        print(f"{figure.what}: {figure.measured} [{figure.verdict}]".removesuffix(" []"), file=sys.stderr, flush=True)

    for name in given.scenarios or SCENARIOS:
        if name in given.without:
            continue
        began, scenario = time.monotonic(), SCENARIOS[name]
        print(f"{name}. {scenario.what}", file=sys.stderr, flush=True)
        size = given.rounds or (scenario.quick_size if given.quick else scenario.size)
        try:
            run(figures_of(scenario, size, on_figure))
        except asyncio.CancelledError:
            return 128 + signal.SIGTERM
        print(f"   {time.monotonic() - began:.0f} s", file=sys.stderr, flush=True)
    if given.markdown:
        print(markdown(found))
    else:
        Console(width=None if sys.stdout.isatty() else 170).print(table)
    return 1 if any(figure.is_kept is False for figure in found) else 0


if __name__ == "__main__":
    sys.exit(main())
