"""Reads from the store which workflows a run is a child of. A change of many runs must not treat them as unrelated."""

from __future__ import annotations

import contextlib
from typing import TYPE_CHECKING

from ..history.archive import stored_records
from ..history.format import decode_record
from ..history.records import INTERNAL, PARENT, step_id
from ..lifecycle.parent_wakeups import parent_in

if TYPE_CHECKING:
    from ...access.node_store import NodeStore


async def ancestors_of_live(store: NodeStore, row: str, header_key: str) -> list[str]:
    """Return the unique ids of a live run's parent, of its parent, and so on, up to the first that has ended."""
    ancestors: list[str] = []
    with contextlib.suppress(ValueError):  # A damaged run must still be selectable.
        while True:
            found = await store.find_items(row, [f"{header_key}:{step_id(_run_id_in(header_key), INTERNAL + PARENT)}"])
            parent = parent_in({record.name: record for record in map(decode_record, found.values())})
            if parent is None:
                break
            row = parent.row
            header_key, _, _ = parent.item.rpartition(":")
            if _run_id_in(header_key) in ancestors:
                break
            ancestors.append(_run_id_in(header_key))
    return ancestors


async def ancestors_of_archived(store: NodeStore, row: str, id: str) -> list[str]:
    """Return the unique id of an archived run's parent, if it had one."""
    with contextlib.suppress(ValueError):
        parent = parent_in({record.name: record for record in await stored_records(store, row, id)})
        if parent is not None:
            header_key, _, _ = parent.item.rpartition(":")
            return [_run_id_in(header_key)]
    return []


def _run_id_in(header_key: str) -> str:
    return header_key.rpartition(":")[2]
