"""Reads the runs that have not ended from their actor's row."""

import asyncio
from typing import TYPE_CHECKING

from ...rows.row_format import split_head
from ...rows.row_items import RUNS, RowItems
from .format import RunDecoder, key_after_run
from .keys import KEPT
from .records import StoredRun

if TYPE_CHECKING:
    from ...access.node_store import NodeStore

SLICE = 256
"""How many items are decoded before the event loop may do other work."""


async def live_runs(store: NodeStore, rows: list[str], run_id: str = "") -> list[StoredRun]:
    """Do what `stored_runs` does without claiming a row. Of the `rows` that an actor may have, the first counts."""
    for row in await store.index_store().read_rows(rows, KEPT):  # No item has that key, and none is needed.
        _, head = split_head(row.payload)
        if head is not None:
            return await stored_runs(RowItems(store, row.id, head), run_id)
    return []


async def stored_runs(items: RowItems, run_id: str = "") -> list[StoredRun]:
    """Read all runs of a row with their histories, oldest first, or only the run of `run_id`."""
    key_range = items.committed.get(RUNS)
    if key_range is None:
        return []
    prefix = key_range.prefix
    if run_id:
        # The start is exclusive, so it must lie before the key of the run's header.
        start = prefix + run_id[:-1]
        end = key_after_run(prefix + run_id)
    else:
        start = prefix
        end = key_range.bound
    decoder = RunDecoder(prefix)
    count = 0
    async for key, value in items.between(start, end, key_range.largest):
        decoder.add(key, value)
        count += 1
        if count % SLICE == 0:
            await asyncio.sleep(0)  # a store in this process may answer without ever suspending
    return [run for run in decoder.runs() if run.id.startswith(run_id)]
