"""The table of checkpoints."""

from benchmarks.costs.checkpoints import FEW, filled_cluster, median_times
from benchmarks.harness.comparison import Comparison, comparison_table, duration


async def table(is_quick: bool) -> str:
    comparisons: list[Comparison] = []
    for title, has_disks in (("Checkpoint in memory", False), ("Checkpoint with `data_dir`", True)):
        async with filled_cluster(FEW, has_disks=has_disks) as (local, remote):
            checkpoint, call = await median_times([(local, None), (local, remote)], 1 if is_quick else 30)
        comparisons.append(Comparison(title, checkpoint, "a remote call", call, duration))
    return comparison_table(comparisons)
