"""Finds out from the histories of workflows which receipts are no longer needed.

A durable actor that a workflow's step has asked stores its reply as a *receipt*, in case the step asks again. The
receipt names the asking actor's row, and the key of the step's record there, which is ``<run's key>:<step id>``.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping

from ....stores import ItemStore
from ....stores.item_ranges import ItemRange, read_small_ranges
from ...access import scan
from ...rows.row_items import decode
from .format import decode_record, extras_in, extras_key, header_key_of, round_of
from .records import StepRecord, StepStatus

Receipt = tuple[str, str, bytes]
"""The row, the key and the value of a receipt's item."""


async def waiting_steps(store: ItemStore, row: str, items: list[str]) -> dict[str, StepRecord | None]:
    """Read the records of some steps, by their keys `items` in an actor's `row`.

    A step is left out of the result if its run has ended, or has continued as new since. One whose record is not saved
    yet, or is damaged, gets None.
    """
    return _waiting_among(items, await scan.find_items(store, row, _keys_to_read(items)))


def _keys_to_read(items: list[str]) -> list[str]:
    """Return the keys of some records, preceded by those of the headers and the extras of their runs."""
    run_keys = [header_key_of(item) for item in items]
    return list(dict.fromkeys([*run_keys, *map(extras_key, run_keys), *items]))


def _waiting_among(items: list[str], found: Mapping[str, bytes]) -> dict[str, StepRecord | None]:
    """Return the result of `waiting_steps`, given what was `found` under `_keys_to_read`."""
    return {
        item: _decode_if_sound(found.get(item))
        for item in items
        if header_key_of(item) in found and not _is_of_earlier_round(item, found.get(extras_key(header_key_of(item))))
    }


async def _find_in_rows(store: ItemStore, keys_by_row: Mapping[str, list[str]]) -> dict[str, dict[str, bytes]]:
    """Look up items in many rows, with shared requests as far as the store allows."""
    ranges = [ItemRange.of_key(row, key) for row, keys in keys_by_row.items() for key in keys]
    found: dict[str, dict[str, bytes]] = {row: {} for row in keys_by_row}
    unread: defaultdict[str, list[str]] = defaultdict(list)
    for (row, key, _), items in zip(ranges, await read_small_ranges(store, ranges), strict=True):
        if items is None:
            unread[row].append(key)
        else:
            found[row].update(items)
    for row, keys in unread.items():
        found[row] |= await scan.find_items(store, row, keys)
    return found


def _is_of_earlier_round(item: str, stored_extras: bytes | None) -> bool:
    """Return whether the record with the key `item` belongs to a round that its run has left behind."""
    try:
        present_round = 0 if stored_extras is None else extras_in(decode_record(stored_extras)).round
        return round_of(item) < present_round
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
    for row, found in (await _find_in_rows(store, keys_by_row)).items():
        removable += [(row, key, b"") for key in keys_by_row[row] if key not in found]
        for key, value in found.items():
            asking_row, record_key, *_ = decode(value)
            by_asking_row[asking_row].append((record_key, (row, key, value)))

    record_keys = {row: [record_key for record_key, _ in asks] for row, asks in by_asking_row.items()}
    histories = await _find_in_rows(store, {row: _keys_to_read(keys) for row, keys in record_keys.items()})
    for asking_row, asks in by_asking_row.items():
        steps = _waiting_among(record_keys[asking_row], histories[asking_row])
        for record_key, receipt in asks:
            has_run_ended = record_key not in steps
            record = steps.get(record_key)
            # The receipt of a step that has failed stays, because an operator's retry may repeat that step.
            if has_run_ended or (record is not None and record.status == StepStatus.DONE):
                removable.append(receipt)
    return removable
