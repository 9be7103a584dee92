"""Check that ten times as much takes ten times as long: ``python -m benchmarks growth [CURVE ...]``.

Each curve gives the process's CPU time per item and the longest iteration of the event loop, from 100 to 100,000 items.
Garbage collections are left out of the iterations, and the longest is printed at the end of the row. The curves named
``bare-…`` use asyncio alone: they show what it costs to start, wake or cancel so many tasks at once.

``--quick`` counts executed lines of Python at two small sizes instead. That does not depend on the machine's load, but
cannot see work inside C. The exit code is 1 if a curve bends.
"""

import argparse
import asyncio
import gc
import math
import os
import selectors
import sys
import threading
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from types import FrameType
from typing import Any

from benchmarks.growth import svg
from ringcast.interpreter.gc_pacing import paced_collections
from ringcast.runtime.activation.tasks import handler_tasks
from ringcast.runtime.routing import deadlines

from .curves import CURVES, LIMIT, Curve

SIZES = (100, 1_000, 10_000, 100_000)
QUICK_SIZES = (100, 800)
BEND, QUICK_BEND = 3.0, 1.5
"""The most that the cost per item may grow from one size to the next. Times also grow with cache misses."""
QUICK_STEP = 80_000
"""The most lines in one loop iteration, for work that the node cuts into slices."""
QUICK_ATTEMPTS = 3
"""Timers that fire on a stalled machine add lines, so a curve fails only if it does so in each attempt."""
POINT_SECONDS = 8.0
"""Without ``--full``, a size is left out if it is expected to take longer."""


@dataclass(frozen=True)
class Point:
    """A measurement, in microseconds or in lines."""

    size: int
    each: float
    longest_step: float
    longest_collection: float


class Meter(selectors.DefaultSelector):
    """A selector that measures the work of its event loop between two polls."""

    def __init__(self, *, counts_lines: bool) -> None:
        super().__init__()
        self.each = self.longest_step = self.longest_collection = 0.0
        self._counts_lines = counts_lines
        self._lines = 0
        self._step_began = self._collection_began = 0.0
        self._is_on = False

    def _trace(self, frame: FrameType, event: str, _: object) -> Any:
        self._lines += 1
        return self._trace

    def _now(self) -> float:
        return self._lines if self._counts_lines else time.thread_time() * 1e6

    def _on_collection(self, phase: str, _: object) -> None:
        if threading.current_thread() is not threading.main_thread():
            return
        if phase == "start":
            self._collection_began = self._now()
        else:
            took = self._now() - self._collection_began
            self._step_began += took
            self.longest_collection = max(self.longest_collection, took)

    def select(self, timeout: float | None = None) -> list[tuple[selectors.SelectorKey, int]]:
        if self._is_on:
            now = self._now()
            self.longest_step, self._step_began = max(self.longest_step, now - self._step_began), now
        return super().select(timeout)

    @asynccontextmanager
    async def measure(self, items: int) -> AsyncGenerator[None]:
        """Measure a block that handles the given number of items."""
        await asyncio.sleep(0.01)  # lets the callbacks of the preparation finish
        tracing, began = sys.gettrace(), time.process_time()
        self._is_on, self._step_began = True, self._now()
        if self._counts_lines:
            sys.settrace(self._trace)
        gc.callbacks.append(self._on_collection)
        try:
            yield
            await asyncio.sleep(0)
        finally:
            sys.settrace(tracing)
            gc.callbacks.remove(self._on_collection)
            self._is_on = False
        self.each = (self._lines if self._counts_lines else (time.process_time() - began) * 1e6) / items


def measure(curve: Curve, size: int, *, counts_lines: bool) -> Point:
    """Run one size of a curve on a new event loop."""
    meter = Meter(counts_lines=counts_lines)
    gc.collect()
    if not curve.collects:
        gc.disable()
    try:
        with paced_collections(), asyncio.Runner(loop_factory=lambda: asyncio.SelectorEventLoop(meter)) as runner:
            runner.run(curve.run(size, meter.measure))
    finally:
        gc.enable()
    return Point(size, meter.each, meter.longest_step, meter.longest_collection)


def timed(curve: Curve, seconds: float) -> list[Point]:
    """Measure a curve up to the largest size that is expected to take at most `seconds`."""
    measure(curve, SIZES[0], counts_lines=False)  # imports and caches
    points: list[Point] = []
    for size in SIZES:
        began = time.process_time()
        points.append(measure(curve, size, counts_lines=False))
        if size >= curve.largest or (len(points) > 1 and 10 * (time.process_time() - began) > seconds):
            break
    return points


def counted(curve: Curve) -> list[Point]:
    """Count a curve's lines at the quick sizes."""
    points: list[Point] = []
    for _ in range(QUICK_ATTEMPTS):
        points = [measure(curve, size, counts_lines=True) for size in QUICK_SIZES]
        if not verdict(curve, points, is_quick=True):
            break
    return points


def verdict(curve: Curve, points: list[Point], *, is_quick: bool) -> str:
    """Return what is wrong with a curve; an empty string if nothing is."""
    if points[-1].each > (QUICK_BEND if is_quick else BEND) * points[-2].each:
        return "BENDS"
    return "BLOCKS THE LOOP" if is_quick and curve.is_sliced and points[-1].longest_step > QUICK_STEP else ""


def draw(folder: Path, results: dict[str, list[Point]]) -> None:
    """Write a picture of each curve."""
    folder.mkdir(parents=True, exist_ok=True)
    for name, points in results.items():
        lines = {
            "each, µs": [(point.size, point.each) for point in points],
            "longest step, ms": [(point.size, point.longest_step / 1000) for point in points],
        }
        (folder / f"growth-{name}.svg").write_text(svg.curves(name, "items", "CPU time", lines), encoding="utf-8")


def main(arguments: list[str]) -> int:
    listing = "\n".join(f"  {name:<14}{curve.run.__doc__}" for name, curve in CURVES.items())
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks growth",
        description=__doc__,
        epilog=f"curves:\n{listing}",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("curves", nargs="*", metavar="CURVE", help="default: all")
    parser.add_argument("--quick", action="store_true", help="count lines at two small sizes, as .ci/full does")
    parser.add_argument("--full", action="store_true", help="measure the slow sizes too; takes minutes")
    parser.add_argument("--svg", type=Path, metavar="FOLDER", help="draw the timed curves into this folder")
    options = parser.parse_args(arguments)
    if unknown := set(options.curves) - set(CURVES):
        parser.error(f"no such curve: {' '.join(sorted(unknown))}; there are {' '.join(CURVES)}")
    if options.quick and (options.svg or options.full):
        parser.error("--quick measures no time: leave out --svg and --full")
    if options.quick and "expire" in options.curves:
        parser.error("--quick turns off the sweep for timeouts, which the curve expire needs")
    os.environ.setdefault("RINGCAST_LOG", "critical")
    gc.freeze()  # as `ringcast.run` does
    if options.quick:
        deadlines.SWEEP = handler_tasks.SWEEP_DELAY = LIMIT  # periodic scans would count more often on a busy machine
        print(f"lines per item (thousands in the longest step); goal: flat, and {QUICK_STEP // 1000} where marked *")
    else:
        print("CPU µs per item (ms of the longest step); goal: flat; the node works in slices where marked *")
    print(" " * 15 + "".join(f"{size:>19,}" for size in (QUICK_SIZES if options.quick else SIZES)))
    results: dict[str, list[Point]] = {}
    has_failed = False
    for name in options.curves or [name for name, curve in CURVES.items() if curve.is_quick or not options.quick]:
        curve = CURVES[name]
        if options.quick:
            points = counted(curve)
        else:
            points = results[name] = timed(curve, math.inf if options.full else POINT_SECONDS)
        wrong = verdict(curve, points, is_quick=options.quick)
        has_failed |= bool(wrong)
        cells = "".join(f"{point.each:,.1f} ({point.longest_step / 1000:,.1f})".rjust(19) for point in points)
        if curve.collects and not options.quick:
            cells += f"  collection: {points[-1].longest_collection / 1000:,.0f} ms"
        print(f"{name + '*' * curve.is_sliced:<15}{cells}  {wrong}".rstrip(), flush=True)
    if options.svg:
        draw(options.svg, results)
    return int(has_failed)
