"""Reads the receipts of many rows, with a number of requests that grows by pages and not by rows."""

from collections.abc import AsyncIterator, Iterable, Iterator

from ...stores import RemovingStore
from ...stores.interfaces import RECEIPT
from ...stores.item_ranges import RANGES_MAX, ItemRange, read_small_ranges
from ..access import scan
from ..outbox.receipts import OWN_ROWS, Receipt, is_receipt, may_have_receipts
from ..turn.step_receipts import STEP_RECEIPT


def is_of_step(key: str) -> bool:
    """Return whether a receipt is that of a workflow's step, and not that of a sent message."""
    return key.startswith(STEP_RECEIPT)


async def receipts_in(store: RemovingStore, rows: Iterable[str]) -> AsyncIterator[Receipt]:
    """Yield the receipts in some rows. Those of steps come with an empty value, because they may hold large replies."""
    ranges = [ItemRange.of_prefix(row, RECEIPT) for row in rows if may_have_receipts(row)]
    for start in range(0, len(ranges), RANGES_MAX):
        batch = ranges[start : start + RANGES_MAX]
        for (row, _, _), items in zip(batch, await read_small_ranges(store, batch), strict=True):
            if items is not None:
                for receipt in _receipts_among(row, items):
                    yield receipt
                continue
            async for page in scan.items(store, row, RECEIPT):
                for receipt in _receipts_among(row, page):
                    yield receipt


def _receipts_among(row: str, items: list[tuple[str, bytes]]) -> Iterator[Receipt]:
    for key, value in items:
        if is_receipt(key):
            yield row, key, value
        elif is_of_step(key) and not row.startswith(OWN_ROWS):  # Built-in actors store no receipts of steps.
            yield row, key, b""
