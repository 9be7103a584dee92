"""The table of real clusters. The largest size is a column only if this machine can run it."""

import contextlib

from benchmarks.growth.cluster import SIZES, SaturatedError, cluster_table, measure
from benchmarks.harness.page import paragraph

LARGEST = 50


def table(is_quick: bool) -> str:
    if is_quick:
        return cluster_table({4: measure(4, is_quick=True)})
    results = {size: measure(size) for size in SIZES}
    with contextlib.suppress(SaturatedError):
        largest = measure(LARGEST)
        if not largest.leases_lost:
            return cluster_table({**results, LARGEST: largest})
    note = paragraph(f"{LARGEST} nodes saturated this machine: they lost leases, or did not finish in time.")
    return f"{cluster_table(results)}\n\n{note}"
