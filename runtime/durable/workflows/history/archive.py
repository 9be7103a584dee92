"""Reads and removes *archived* runs: those that have ended, and are kept for their handles and for operators.

An archived run is a few items in its actor's row; `keys` has their names. They do not count as the actor's work, so an
activation loads none of them, and they do not keep its state from expiring.

From its expiry on, a run is treated as unknown. Some time later a node finds it through the index, and removes its
items without activating the actor.

Rejected: a row for each run, whose end could not be saved with its actor; expiry by the row's due time, which would
activate the actor and renew its state.
"""

from collections.abc import AsyncIterator, Iterable
from itertools import batched
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import ConfigError

from ....stores import with_removal
from ...rows.row_items import PAGE, RUNS, Item, RowItems
from .approvals import pending_in
from .event_log import EmittedEvent, read_page
from .format import decode, decode_header, decode_metadata, decode_record, encode, encode_header, encode_metadata
from .keys import (
    EVENTS,
    KEPT,
    OUTCOME,
    STEPS,
    IndexEntry,
    archive_item,
    expiry_entry,
    is_unique_id,
    key_items,
)
from .reader import stored_runs
from .records import RunHeader, RunMetadata, StepRecord, keys_of

if TYPE_CHECKING:
    from ....stores import RemovingStore
    from ...access.node_store import NodeStore

ERASED_AT_ONCE = 32
"""How many items are read and removed at a time when an actor is erased. One item may be a large page."""

Removal = tuple[str, str, bytes]
"""The row, the key and the value of an item to remove. The store leaves the item if it has another value by now."""


class ArchivedRun(NamedTuple):
    """The summary of an archived run. Its outcome, call, steps and events are further items.

    Attributes:
        id: The run's unique id.
        header: Its last header. If the handler has raised, `RunHeader.error` describes the exception.
        metadata: Its last metadata.
        status: ``done``, ``failed`` or ``cancelled``.
        ended: The Unix time of its end.
        expires: The Unix time from which it is treated as unknown.
        is_whole: Whether its arguments and the results of its steps are archived too, so that it can be retried.
        result_stamp: The digest of its handler's `ResultStamp`, or 0.
    """

    id: str
    header: RunHeader
    metadata: RunMetadata
    status: str
    ended: float
    expires: int
    is_whole: bool
    result_stamp: int = 0

    @classmethod
    def read(cls, id: str, value: bytes) -> ArchivedRun:
        """Decode the stored summary of the run with this unique id. Fields of later releases are ignored."""
        header, metadata, status, ended, expires, is_whole, *more = decode(value)
        return cls(id, decode_header(header), decode_metadata(metadata), status, ended, expires, is_whole, *more[:1])

    @property
    def value(self) -> bytes:
        """The stored form of the summary."""
        header = encode_header(self.header)
        metadata = encode_metadata(self.metadata)
        return encode([header, metadata, self.status, self.ended, self.expires, self.is_whole, self.result_stamp])

    @property
    def key_items(self) -> list[str]:
        """The keys of the items that lead to this run from the idempotency keys of its calls."""
        return key_items(self.header.method, list(keys_of(self.header, self.metadata)))

    @property
    def entries(self) -> tuple[str, str]:
        """The keys of its two entries in the index: under its status, and under its expiry."""
        listed = IndexEntry.of(self.status, self.header.began, self.id, self.header.key, "")
        return listed.entry, expiry_entry(self.expires, listed)


def _summarised_id(key: str) -> str | None:
    """If an archived item's key is that of a run's summary, return the run's unique id. Otherwise return None."""
    id = key.removeprefix(KEPT)
    return id if is_unique_id(id) else None


# ---- reading ----


async def find_archived(store: NodeStore, row: str, items: list[str], now: float) -> list[tuple[str, ArchivedRun]]:
    """Look up archived runs in an actor's row, and return those that have not expired at the Unix time `now`.

    Each of `items` is the key of a run's summary, or that of an item which leads from an idempotency key to a run. The
    result has each run with the item that led to it, in the order of `items`.
    """
    found = await store.find_items(row, items)
    # An item that is not a summary itself has the run's unique id as its value.
    ids = {item: _summarised_id(item) or found[item].decode() for item in items if item in found}
    unread_summaries = [archive_item(id) for id in ids.values() if archive_item(id) not in found]
    if unread_summaries:
        found |= await store.find_items(row, unread_summaries)
    runs = [
        (item, ArchivedRun.read(id, found[archive_item(id)])) for item, id in ids.items() if archive_item(id) in found
    ]
    return [(item, run) for item, run in runs if run.expires > now]


async def stored_outcome(store: NodeStore, row: str, id: str) -> bytes | list[Any] | None:
    """Return an archived run's encoded result, or its exception in wire form. None means that it was just removed."""
    key = archive_item(id, OUTCOME)
    found = await store.find_items(row, [key])
    return decode(found[key]) if found else None


async def stored_records(store: NodeStore, row: str, id: str) -> list[StepRecord]:
    """Read the history of an archived run."""
    records: list[StepRecord] = []
    async for _, page in items_under(store, row, archive_item(id, STEPS)):
        records += map(decode_record, decode(page))
    return records


async def stored_events(store: NodeStore, row: str, id: str) -> AsyncIterator[tuple[int, list[EmittedEvent]]]:
    """Yield each page of the saved events of a run, with the index of its first event. The run need not have ended."""
    prefix = archive_item(id, EVENTS)
    async for key, page in items_under(store, row, prefix):
        yield int(key.removeprefix(prefix), 16), read_page(page)


async def items_under(store: NodeStore, row: str, prefix: str, most: int = 4) -> AsyncIterator[Item]:
    """Yield the key and the value of each item of a row whose key continues `prefix`, reading `most` at a time."""
    after = prefix
    while True:
        page = [(key, value) for key, value in await store.items(row, after, most) if key.startswith(prefix)]
        for item in page:
            yield item
        if len(page) < most:
            return
        after = page[-1][0]


# ---- removing ----


async def _remove_in_pages(store: RemovingStore, removals: list[Removal]) -> None:
    """Remove items in order, with as many in one request as a store accepts."""
    for page in batched(removals, PAGE, strict=False):
        await store.remove_items(page)


class ArchiveRemoval:
    """Collects the items and index entries of archived runs of one class, and removes them with a few requests.

    It needs no claim, and leaves the versions of the rows alone. The actors may be active on any node meanwhile: a new
    run has another unique id, and each item is removed only if it still has the value that was read.
    """

    def __init__(self, index: str) -> None:
        """`index` is the id of the index that lists the runs of the class."""
        self._index = index
        self._first: list[Removal] = []
        self._last: list[Removal] = []
        """The summaries and the expiry entries. They go last, so the next sweep finishes an interrupted removal."""

    def add_run(self, row: str, run: ArchivedRun, summary: bytes, parts: Iterable[Item]) -> None:
        """Add a run, given its summary as it is stored, and all its other items."""
        status_entry, expiry = run.entries
        self._first += [(row, key, value) for key, value in parts]
        # If an idempotency key has been used for a later run, its item has that run's id as its value, and so stays.
        self._first += [(row, key, run.id.encode()) for key in run.key_items]
        self._first.append((self._index, status_entry, row.encode()))
        self._last.append((row, archive_item(run.id), summary))
        self.add_entry(row, expiry)

    def add_entry(self, row: str, entry: str) -> None:
        """Add an index entry that leads to `row`."""
        self._last.append((self._index, entry, row.encode()))

    async def apply(self, store: RemovingStore) -> None:
        """Remove all that was added."""
        await _remove_in_pages(store, self._first)
        await _remove_in_pages(store, self._last)


async def stored_parts(store: NodeStore, row: str, id: str) -> list[Item]:
    """Read all items of an archived run but its summary."""
    return [item async for item in items_under(store, row, f"{archive_item(id)}:", 8)]


async def remove_archived(
    store: NodeStore, removing: RemovingStore, index: str, row: str, ended: ArchivedRun, value: bytes
) -> None:
    """Remove one archived run.

    Args:
        store: Reads the run's items.
        removing: The same store, as one that can remove items.
        index: The id of the index that lists the runs of its class.
        row: The row of its actor.
        ended: Its summary.
        value: That summary as it is stored.
    """
    removal = ArchiveRemoval(index)
    removal.add_run(row, ended, value, await stored_parts(store, row, ended.id))
    await removal.apply(removing)


async def remove_all(store: NodeStore, index: str, row: str, header: bytes | None) -> bool:
    """For an actor that is being erased, remove its archived runs, all emitted events, and all its runs' index entries.

    Nobody may write the row meanwhile. `header` is the row's own head, which says where its live runs are stored.

    Returns:
        Whether the row had any archived item.
    """
    try:
        removing = with_removal(store.item_store())
    except ConfigError:
        return False  # This store cannot remove single items.

    # The items of live runs are deleted with the row, but their entries in the index are not.
    entries: list[str] = []
    if header:
        row_items = RowItems(store, row, header)
        # The row's head has an entry for `RUNS` only while the actor has live runs.
        if RUNS in row_items.committed:
            live = await stored_runs(row_items)
            entries = [run.metadata.entry for run in live if run.metadata.entry]
            entries += [approval.entry for run in live for approval in pending_in(run.records.values())]
    items: list[Removal] = []

    async def remove_collected() -> None:
        # The entries go first, because only the summaries among the items tell which entries there are.
        await _remove_in_pages(removing, [(index, entry, row.encode()) for entry in entries])
        await _remove_in_pages(removing, items)
        entries.clear()
        items.clear()

    had_any = False
    async for key, value in items_under(store, row, KEPT, ERASED_AT_ONCE):
        had_any = True
        items.append((row, key, value))
        id = _summarised_id(key)
        if id is not None:
            entries += ArchivedRun.read(id, value).entries
        if len(items) == ERASED_AT_ONCE:
            await remove_collected()
    await remove_collected()
    return had_any
