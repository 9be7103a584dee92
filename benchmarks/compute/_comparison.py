"""Runs the parts of a benchmark package, and prints each result beside its baseline and its goal.

A part is a module of the package that defines ``measure(rounds: int, scale: float) -> Iterable[Comparison]``. Each
part runs in a process of its own. Modules whose names begin with an underscore are not parts.
"""

from __future__ import annotations

import argparse
import importlib
import pkgutil
import statistics
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Comparison:
    """One row. The goal bounds ``ours / theirs``, or `ours` itself if there is no peer."""

    name: str
    unit: str
    ours: float
    peer: str = ""
    theirs: float | None = None
    at_least: float | None = None
    at_most: float | None = None

    def __str__(self) -> str:
        """Return a row of a Markdown table."""
        judged = self.ours if self.theirs is None else self.ours / self.theirs
        goals = [f"{sign} {goal:g}" for sign, goal in (("≥", self.at_least), ("≤", self.at_most)) if goal is not None]
        if judged < (self.at_least or 0) or (self.at_most is not None and judged > self.at_most):
            goals.append("**missed**")
        beside = " | " if self.theirs is None else f"{self.peer}: {_figure(self.theirs)} | {judged:.2f}"
        return f"| {self.name} | {_figure(self.ours)} {self.unit} | {beside} | {', '.join(goals)} |"


def _figure(value: float) -> str:
    return f"{value:,.0f}" if value >= 100 else f"{value:.3g}"


def medians(rounds: int, *measurements: Callable[[], float]) -> list[float]:
    """Return the median of each measurement. They take turns, so that other load on the machine falls on all."""
    taken = [[measure() for measure in measurements] for _ in range(rounds)]
    return [statistics.median(column) for column in zip(*taken, strict=True)]


def run_parts(name: str, arguments: list[str]) -> int:
    """Run the command line of the package ``benchmarks.<name>``, and return the exit code."""
    package = importlib.import_module(f"benchmarks.{name}")
    known = [module.name for module in pkgutil.iter_modules(package.__path__) if not module.name.startswith("_")]
    parser = argparse.ArgumentParser(prog=f"python -m benchmarks {name}", description=package.__doc__)
    parser.add_argument("parts", nargs="*", metavar="PART", help=f"any of {' '.join(known)}; default all")
    parser.add_argument("--rounds", type=int, default=5, help="runs of each (default 5)")
    parser.add_argument("--scale", type=float, default=1.0, help="share of the work, 0.05 for a quick look")
    options = parser.parse_args(arguments)
    if unknown := set(options.parts) - set(known):
        parser.error(f"no such part: {' '.join(sorted(unknown))}; there are {' '.join(known)}")
    if len(options.parts) != 1:
        command = [sys.executable, "-m", "benchmarks", name, f"--rounds={options.rounds}"]
        codes = [subprocess.call([*command, f"--scale={options.scale}", part]) for part in options.parts or known]
        return int(any(codes))
    (part,) = options.parts
    print(f"\n| {part} | result | beside | ratio | goal |\n| --- | --- | --- | --- | --- |", flush=True)
    for row in importlib.import_module(f"{package.__name__}.{part}").measure(options.rounds, options.scale):
        print(row, flush=True)
    return 0
