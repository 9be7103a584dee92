"""The tables of isolated objects and of large arrays."""

import time

from benchmarks import isolation
from benchmarks.calls import arrays
from benchmarks.harness.comparison import Comparison, comparison_table, duration, markdown, relative_speed

ISOLATION_ROWS = {
    "Small call": (isolation.small, "`ProcessPoolExecutor`"),
    "40 MB array each way": (isolation.array, "`ProcessPoolExecutor`"),
    "Computing in two objects": (isolation.parallel, "one object"),
}


async def isolated_objects(is_quick: bool) -> str:
    if is_quick:
        isolation.ROUNDS = 1
    comparisons: list[Comparison] = []
    for title, (row, alternative) in ISOLATION_ROWS.items():
        ours, theirs = (await row(time.perf_counter)).microseconds
        comparisons.append(Comparison(title, ours, alternative, theirs, duration))
    return comparison_table(comparisons)


def large_arrays(is_quick: bool) -> str:
    rows = [(system, payload) for system in ("ringcast", "xoscar") for payload in ("array", "dict")]
    seconds = arrays.measure([("socket", "array"), *rows], 1 if is_quick else 7)
    lines: list[list[str]] = []
    for title, payload in (("One array", "array"), ("Ten arrays", "dict")):
        ours = seconds["ringcast", payload]
        others = (seconds["xoscar", payload], seconds["socket", "array"])
        cells = [f"{duration(theirs * 1e6)} ({relative_speed(ours, theirs)})" for theirs in others]
        lines.append([title, duration(ours * 1e6), *cells])
    return markdown(["Workload", "ringcast", "xoscar", "TLS socket"], lines)
