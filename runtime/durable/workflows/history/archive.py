"""Ended runs that are kept: writes them with the end of their run, reads them, and removes them. `names` has the keys.

They are no part of the row's head or of its due time. So an activation loads none, and they keep no state from
expiring. One is unknown from its expiry on. Some time later a node finds it by the index, and removes it without a
write of the row, as it does with receipts.
"""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import ConfigError

from ....stores import with_removal
from ...rows.row_items import PAGE, RUNS, Item, RowItems
from .event_log import EmittedEvent, read_page
from .format import decode, decode_header, decode_metadata, decode_record, encode, encode_header, encode_metadata
from .keys import EVENTS, KEPT, OUTCOME, STEPS, IndexEntry, expiry_entry, is_unique_id, kept_item, key_items
from .reader import stored_runs
from .records import RunHeader, RunMetadata, StepRecord, keys_of

if TYPE_CHECKING:
    from ....stores import RemovingStore
    from ...access.node_store import NodeStore


class ArchivedRun(NamedTuple):
    """The summary of an ended run.

    Attributes:
        header: Its last one. `RunHeader.error` describes the exception, if it has raised.
        expires: The Unix time from which it is unknown.
        is_whole: Whether its arguments and the results of its steps are kept.
    """

    id: str
    header: RunHeader
    metadata: RunMetadata
    status: str
    ended: float
    expires: int
    is_whole: bool

    @classmethod
    def read(cls, id: str, value: bytes) -> ArchivedRun:
        """Return what the item of a run's summary holds."""
        header, metadata, status, ended, expires, is_whole, *_ = decode(value)
        return cls(id, decode_header(header), decode_metadata(metadata), status, ended, expires, is_whole)

    @property
    def value(self) -> bytes:
        """The value of its item."""
        return encode([encode_header(self.header), encode_metadata(self.metadata), *self[3:]])

    @property
    def key_items(self) -> list[str]:
        """The items that lead to it."""
        return key_items(self.header.method, list(keys_of(self.header, self.metadata)))

    @property
    def entries(self) -> tuple[str, str]:
        """Its entries in the index."""
        listed = IndexEntry.of(self.status, self.header.began, self.id, self.header.key, "")
        return listed.entry, expiry_entry(self.expires, listed)


# ---- reading -----------------------------------------------------------------------------------------------------


async def find_ended(store: NodeStore, row: str, items: list[str], now: float) -> list[tuple[str, ArchivedRun]]:
    """Return the runs that items lead to, each with that item: its summary, or one of its `ArchivedRun.key_items`."""
    found = await store.find_items(row, items)
    ids = {item: item[1:] if is_unique_id(item[1:]) else found[item].decode() for item in items if item in found}
    if missing := [kept_item(id) for id in ids.values() if kept_item(id) not in found]:
        found |= await store.find_items(row, missing)
    runs = [(item, ArchivedRun.read(id, found[kept_item(id)])) for item, id in ids.items() if kept_item(id) in found]
    return [(item, ended) for item, ended in runs if ended.expires > now]


async def stored_outcome(store: NodeStore, row: str, id: str) -> bytes | list[Any] | None:
    """Return the stored outcome of a run, unless that has just been removed."""
    found = await store.find_items(row, [item := kept_item(id, OUTCOME)])
    return decode(found[item]) if found else None


async def stored_records(store: NodeStore, row: str, id: str) -> list[StepRecord]:
    """Return the records of an ended run."""
    pages = [page async for _, page in items_under(store, row, kept_item(id, STEPS))]
    return [decode_record(value) for page in pages for value in decode(page)]


async def stored_events(store: NodeStore, row: str, id: str) -> AsyncIterator[list[EmittedEvent]]:
    """Yield the saved events of a run, page by page."""
    async for _, page in items_under(store, row, kept_item(id, EVENTS)):
        yield read_page(page)


async def items_under(store: NodeStore, row: str, prefix: str, most: int = 4) -> AsyncIterator[Item]:
    """Yield the items whose keys extend `prefix`, reading `most` at a time."""
    after = prefix
    while True:
        page = [item for item in await store.items(row, after, most) if item[0].startswith(prefix)]
        for item in page:
            yield item
        if len(page) < most:
            return
        after = page[-1][0]


# ---- removing ----------------------------------------------------------------------------------------------------


async def remove_ended(
    store: NodeStore, removing: RemovingStore, index: str, row: str, ended: ArchivedRun, value: bytes
) -> None:
    """Remove a run whose summary has a `value`. Its expiry goes last, so that a removal which is cut off goes on."""
    parts = [(row, *item) async for item in items_under(store, row, f"{kept_item(ended.id)}:", 8)]
    keys = [(row, item, ended.id.encode()) for item in ended.key_items]  # unless they lead to a later run by now
    listed, expiry = ((index, entry, row.encode()) for entry in ended.entries)
    for batch in ([*parts, *keys, listed], [(row, kept_item(ended.id), value), expiry]):
        for start in range(0, len(batch), PAGE):
            await removing.remove_items(batch[start : start + PAGE])


async def remove_all(store: NodeStore, index: str, row: str, header: bytes | None) -> bool:
    """Remove the ended runs of a row that nobody writes, and the events and entries of its others. Return if any."""
    try:
        removing, has_any = with_removal(store.item_store()), False
    except ConfigError:
        return False
    others = await stored_runs(items) if header and RUNS in (items := RowItems(store, row, header)).committed else []
    entries = [run.metadata.entry for run in others if run.metadata.entry]
    kept: list[tuple[str, str, bytes]] = []

    async def flush() -> None:
        listed = [(index, entry, row.encode()) for entry in entries]
        for batch in (listed, kept):
            for start in range(0, len(batch), PAGE):
                await removing.remove_items(batch[start : start + PAGE])
        entries.clear()
        kept.clear()

    async for key, value in items_under(store, row, KEPT, 32):
        has_any = True
        kept.append((row, key, value))
        if is_unique_id(key[1:]):
            entries += ArchivedRun.read(key[1:], value).entries
        if len(kept) == 32:
            await flush()
    await flush()
    return has_any
