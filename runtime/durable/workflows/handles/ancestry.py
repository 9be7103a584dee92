"""Reads from the store which workflows a run is a child of. A change of many runs must not treat them as unrelated."""

import contextlib
from typing import TYPE_CHECKING

from ..history.archive import stored_records
from ..history.format import PARENT_RECORD, decode_record, header_key_of, lasting_record_key, run_id_of
from ..lifecycle.parent_wakeups import parent_in

if TYPE_CHECKING:
    from collections.abc import Mapping

    from ...access.node_store import NodeStore
    from ..history.records import StepRecord


async def ancestors_of_live(store: NodeStore, row: str, header_key: str) -> list[str]:
    """Return the unique ids of a live run's parent, of its parent, and so on, up to the first that has ended."""
    ancestors: list[str] = []
    with contextlib.suppress(ValueError):  # A damaged run must still be selectable.
        while True:
            found = await store.find_items(row, [lasting_record_key(header_key, PARENT_RECORD)])
            parent = parent_in({record.name: record for record in map(decode_record, found.values())})
            if parent is None:
                break
            row = parent.row
            header_key = header_key_of(parent.item)
            if run_id_of(header_key) in ancestors:
                break
            ancestors.append(run_id_of(header_key))
    return ancestors


async def ancestors_of_archived(store: NodeStore, row: str, id: str) -> list[str]:
    """Return the unique id of an archived run's parent, if it had one."""
    with contextlib.suppress(ValueError):
        return parent_ids({record.name: record for record in await stored_records(store, row, id)})
    return []


def parent_ids(records: Mapping[str, StepRecord]) -> list[str]:
    """Return the unique id of the parent that a run's history names, if any."""
    with contextlib.suppress(ValueError):
        parent = parent_in(records)
        if parent is not None:
            return [run_id_of(header_key_of(parent.item))]
    return []
