"""Finds the index entries of a job without reading the index. A job's id is the key of its actor, and names its row."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from ...rows.row_format import split_head
from ...rows.row_items import RowItems
from ..history.archive import find_archived
from ..history.attempts import JOB_STEP
from ..history.keys import IndexEntry, archive_item, key_item
from ..history.reader import stored_runs

if TYPE_CHECKING:
    from ...access.node_store import NodeStore


async def entries_of_job(store: NodeStore, rows: Sequence[str], id: str, now: float) -> dict[str, list[IndexEntry]]:
    """Return the entries of the runs that may have an id, for each of the rows that exists. `now` is the Unix time."""
    # The id is the run's unique id, or its idempotency key. A client's key is found in its bare form.
    archive_keys = [archive_item(id), key_item(JOB_STEP, id), key_item(JOB_STEP, id, is_bare=True)]
    found: dict[str, list[IndexEntry]] = {}
    for row in await store.index_store().read_rows(rows, archive_item(id)):
        # The live runs are read first, so that one which ends meanwhile is found in the archive.
        _, head = split_head(row.payload)
        live = [] if head is None else await stored_runs(RowItems(store, row.id, head))
        entry_keys = [run.metadata.entry for run in live]
        for _, archived in await find_archived(store, row.id, archive_keys, now):
            status_entry, _ = archived.entries
            entry_keys.append(status_entry)
        found[row.id] = [entry for entry in map(IndexEntry.read, entry_keys) if entry is not None]
    return found
