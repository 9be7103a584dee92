"""Finds out from the histories of workflows which receipts are no longer needed.

A durable actor that a workflow's step has asked stores its reply as a *receipt*, in case the step asks again. The
receipt names the asking actor's row, and the key of the step's record there, which is ``<run's key>:<step id>``.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable

from ....stores import ItemStore
from ...rows.row_items import PAGE, decode
from .format import decode_record, extras_in, extras_key, round_of
from .records import StepRecord, StepStatus

Receipt = tuple[str, str, bytes]
"""The row, the key and the value of a receipt's item."""


async def waiting_steps(store: ItemStore, row: str, items: list[str]) -> dict[str, StepRecord | None]:
    """Read the records of some steps, by their keys `items` in an actor's `row`.

    A step is left out of the result if its run has ended, or has continued as new since. One whose record is not saved
    yet, or is damaged, gets None.
    """
    run_keys = {item: item.rpartition(":")[0] for item in items}
    extras_keys = {run_key: extras_key(run_key) for run_key in run_keys.values()}
    keys = list(dict.fromkeys([*extras_keys, *extras_keys.values(), *items]))
    found: dict[str, bytes] = {}
    for start in range(0, len(keys), PAGE):
        found |= await store.find_items(row, keys[start : start + PAGE])
    return {
        item: _decode_if_sound(found.get(item))
        for item, run_key in run_keys.items()
        if run_key in found and not _is_of_earlier_round(item, found.get(extras_keys[run_key]))
    }


def _is_of_earlier_round(item: str, stored_extras: bytes | None) -> bool:
    """Return whether the record with the key `item` belongs to a round that its run has left behind."""
    try:
        present_round = 0 if stored_extras is None else extras_in(decode_record(stored_extras)).round
        return round_of(item.rpartition(":")[2]) < present_round
    except ValueError:
        return False


def _decode_if_sound(value: bytes | None) -> StepRecord | None:
    """Return the record that an item holds, or None if the item is missing or damaged."""
    try:
        return None if value is None else decode_record(value)
    except ValueError:
        return None


async def unneeded(store: ItemStore, receipts: Iterable[tuple[str, str]]) -> list[Receipt]:
    """Of some receipts, given by row and key, return those that may be removed.

    They are those whose step has succeeded or whose run has ended. One that is gone already has an empty value.
    """
    keys_by_row: defaultdict[str, list[str]] = defaultdict(list)
    for row, key in receipts:
        keys_by_row[row].append(key)

    # Read the receipts, and group them by the actor that has asked, so that each of those is read once.
    removable: list[Receipt] = []
    by_asking_row: defaultdict[str, list[tuple[str, Receipt]]] = defaultdict(list)
    for row, keys in keys_by_row.items():
        found = await store.find_items(row, keys)
        removable += [(row, key, b"") for key in keys if key not in found]
        for key, value in found.items():
            asking_row, record_key, *_ = decode(value)
            by_asking_row[asking_row].append((record_key, (row, key, value)))

    for asking_row, asks in by_asking_row.items():
        steps = await waiting_steps(store, asking_row, [record_key for record_key, _ in asks])
        for record_key, receipt in asks:
            has_run_ended = record_key not in steps
            record = steps.get(record_key)
            # The receipt of a step that has failed stays, because an operator's retry may repeat that step.
            if has_run_ended or (record is not None and record.status == StepStatus.DONE):
                removable.append(receipt)
    return removable
