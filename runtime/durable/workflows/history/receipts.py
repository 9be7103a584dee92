"""Reads from the history of workflows which receipts their steps still need; see `turn.step_receipts`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from typing import Any

from ....stores import ItemStore
from ...rows.row_items import PAGE, decode
from .format import decode_record
from .records import StepRecord, StepStatus

Receipt = tuple[str, str, bytes]
"""The row, the key and the value of a receipt's item."""


async def waiting_steps(store: ItemStore, row: str, items: list[str]) -> dict[str, StepRecord | None]:
    """Return those of some steps whose runs are stored, each with its record if it has one that can be read."""
    found: dict[str, bytes] = {}
    keys = list(dict.fromkeys([*(item.rpartition(":")[0] for item in items), *items]))
    for start in range(0, len(keys), PAGE):
        found |= await store.find_items(row, keys[start : start + PAGE])
    return {item: _record(found.get(item)) for item in items if item.rpartition(":")[0] in found}


def _record(value: bytes | None) -> StepRecord | None:
    try:
        return None if value is None else decode_record(value)
    except ValueError:
        return None


async def unneeded(store: ItemStore, receipts: Iterable[tuple[str, str]]) -> list[Receipt]:
    """Return those of some receipts, given by row and key, whose steps have a result or whose runs have ended.

    The value of one that is gone already is empty.
    """
    by_row: defaultdict[str, list[str]] = defaultdict(list)
    for row, key in receipts:
        by_row[row].append(key)
    over: list[Receipt] = []
    by_asker: defaultdict[str, list[tuple[str, Receipt]]] = defaultdict(list)
    for row, keys in by_row.items():
        found = await store.find_items(row, keys)
        over += [(row, key, b"") for key in keys if key not in found]
        for key, value in found.items():
            parts: Any = decode(value)
            by_asker[parts[0]].append((parts[1], (row, key, value)))
    for asker, its in by_asker.items():
        steps = await waiting_steps(store, asker, [item for item, _ in its])
        for item, receipt in its:  # an operator's retry may repeat a step that has failed
            if item not in steps or ((record := steps[item]) is not None and record.status == StepStatus.DONE):
                over.append(receipt)
    return over
