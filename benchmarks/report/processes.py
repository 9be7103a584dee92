"""The tables of isolated objects, of their calls to actors, and of large arrays."""

import time
from collections.abc import Awaitable, Callable, Mapping

from benchmarks import isolation
from benchmarks.calls import arrays
from benchmarks.harness.comparison import Comparison, comparison_table, duration, markdown, relative_speed

Row = Callable[[isolation.Clock], Awaitable[isolation.Figure]]

ISOLATION_ROWS = {
    "Small call": (isolation.small, "`ProcessPoolExecutor`"),
    "40 MB array each way": (isolation.array, "`ProcessPoolExecutor`"),
    "Computing in two objects": (isolation.parallel, "one object"),
}


OWN_NODE_ROWS = {
    "An ask": (isolation.own_ask, "`connect()`"),
    "8 MB array each way": (isolation.own_array, "`connect()`"),
}


async def isolated_objects(is_quick: bool) -> str:
    return await _table(ISOLATION_ROWS, is_quick)


async def calls_from_workers(is_quick: bool) -> str:
    return await _table(OWN_NODE_ROWS, is_quick)


async def _table(rows: Mapping[str, tuple[Row, str]], is_quick: bool) -> str:
    if is_quick:
        isolation.ROUNDS = 1
    comparisons: list[Comparison] = []
    for title, (row, alternative) in rows.items():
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
