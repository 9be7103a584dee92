"""The table of checkpoints."""

from benchmarks.costs.checkpoints import FEW, filled_cluster, median_times
from benchmarks.harness.comparison import Comparison, comparison_table, duration


async def table(is_quick: bool) -> str:
    async with filled_cluster(FEW) as (local, remote):
        checkpoint, call = await median_times([(local, None), (local, remote)], 1 if is_quick else 30)
    return comparison_table([Comparison("Checkpoint", checkpoint, "a remote call", call, duration)])
