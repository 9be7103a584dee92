"""Reads the runs that have not ended from their actor's row."""

from __future__ import annotations

from ...rows.row_items import RUNS, RowItems
from .format import read_runs
from .records import StoredRun


async def stored_runs(items: RowItems, run_id: str = "") -> list[StoredRun]:
    """Read all runs of a row with their histories, oldest first, or only the run of `run_id`."""
    key_range = items.committed.get(RUNS)
    if key_range is None:
        return []
    prefix = key_range.prefix
    if run_id:
        # The start is exclusive, so it must lie before the key of the run's header. ";" sorts right after ":".
        start = prefix + run_id[:-1]
        end = f"{prefix}{run_id};"
    else:
        start = prefix
        end = key_range.bound
    found = [item async for item in items.between(start, end, key_range.largest)]
    return [run for run in read_runs(prefix, found) if run.id.startswith(run_id)]
