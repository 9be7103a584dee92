"""The items of an application's row: stored collections, unsent messages, runs, and receipts of received messages.

A collection is an `Extent`, a range of keys under a random prefix. The extents are saved in the row's *head*, so they
commit and roll back with the state. Removing many items only moves their range to the head's *garbage*, which later
writes delete page by page. So no write grows with the size of a collection, and a crash leaves nothing behind for good.

A row without collections, messages and garbage has no head, and every release can read it.
"""

from __future__ import annotations

import os
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple, Protocol, cast

import msgpack

from .item_reader import ItemReader, OwnReader, SnapshotReader
from .row_format import with_head

Item = tuple[str, bytes]

encode: Callable[[Any], bytes] = cast("Any", msgpack).packb
decode: Callable[[bytes], Any] = cast("Any", msgpack).unpackb

PAGE, PAGE_BYTES = 256, 16 << 20
"""Maximum items and bytes in one read."""

OUTBOX = ""
"""The name of the extent of unsent messages, which no collection can have."""

RUNS = "ringcast:runs"
"""The name of the extent of the runs of resumable handlers."""

RESERVED = frozenset({OUTBOX, RUNS})
"""The names of the extents that are no collections."""

AT_ONCE = 1.0
"""The `due` of a row that has work left. It is long past, so whoever owns the actor activates it."""

PARKED = -1e13
"""The `due` of a row whose runs wait only for their children. Release 0.3 activates it at once."""

AFTER_PARKED = PARKED / 10, ""
"""Where a search for due rows begins that is to skip those."""

RECEIPTS_CACHED = 256

TURN_BYTES, TURN_STATES = 1 << 30, 128
"""One turn may add this many bytes to its collections, or this many times `max_state_bytes` if that is more."""

ITEM_BYTES = 32
"""The bytes that an item counts beside its value, about the size of a list's key."""


class ItemSource(Protocol):
    """A node's store, as far as items need it."""

    max_state_bytes: int

    def item_store(self) -> object:
        """Raise `ConfigError` if the store keeps no items."""
        ...

    async def items(self, row: str, after: str, limit: int) -> list[Item]:
        """See `ItemStore.items`."""
        ...

    async def find_items(self, row: str, keys: Sequence[str]) -> dict[str, bytes]:
        """See `ItemStore.find_items`."""
        ...


class Extent(NamedTuple):
    """Where a collection's items are.

    Attributes:
        prefix: Begins their keys. It ends in a colon, and its first letter gives the kind of collection.
        first: The number of a list's oldest item; otherwise 0.
        end: `first` plus the number of items.
        largest: The size in bytes of the largest value that was ever written.
    """

    prefix: str
    first: int = 0
    end: int = 0
    largest: int = 1

    @classmethod
    def new(cls, kind: str) -> Extent:
        """Return an empty extent whose keys were never used."""
        return cls(f"{kind}{os.urandom(6).hex()}:")

    @property
    def size(self) -> int:
        """The number of items."""
        return self.end - self.first

    @property
    def is_list(self) -> bool:
        """Whether the keys are numbers."""
        return self.prefix.startswith("l")

    def key(self, number: int) -> str:
        """Return the key of a list's item. That of -1 is the prefix, which sorts before all."""
        return f"{self.prefix}{number:012x}" if number >= 0 else self.prefix

    @property
    def bound(self) -> str:
        """A key after all of the extent's, and before those of the next."""
        return self.prefix[:-1] + ";"


class RowItems:
    """The head and the items of one claimed row, with the changes that the next write commits.

    Attributes:
        committed: The extents by name, as of the last write.
        extents: The same with the running turn's changes.
        changes: The items that the running turn has set, or deleted with None.
    """

    __slots__ = (
        "_committed_garbage",
        "_garbage",
        "_may_have_receipts",
        "_readers",
        "_receipts",
        "_replaced",
        "_row",
        "_staged_bytes",
        "_store",
        "_waiting",
        "changes",
        "committed",
        "extents",
    )

    def __init__(self, store: ItemSource, row: str, head: bytes | None = None, *, is_new: bool = False) -> None:
        """Start from a stored head, if the row has one. Raise `ConfigError` if the store keeps no items.

        The first message to a row that `is_new` need not look for a receipt.
        """
        store.item_store()
        extents, garbage = cast("tuple[dict[str, Any], list[Any]]", ({}, []) if head is None else decode(head))
        self._store = store
        self._row = row
        self.committed = self.extents = {name: Extent(*parts) for name, parts in extents.items()}
        self.changes: dict[str, bytes | None] = {}
        self._staged_bytes = 0
        """At least the size of `changes`, as far as `reserve` has seen them."""
        self._garbage: tuple[tuple[str, str, int], ...] = tuple(map(tuple, garbage))
        """The keys to delete: each range's exclusive start, its inclusive end, and its largest value."""
        self._committed_garbage = self._garbage
        self._receipts: dict[str, tuple[int, bool]] = {}
        self._may_have_receipts = not is_new
        self._waiting: dict[str, int] = {}
        """By sender, the number of a message that was found in its row after its receipt was missed."""
        self._replaced: dict[str, bytes | None] = {}
        """The committed values of the items that were passed to `change`."""
        self._readers: weakref.WeakSet[ItemReader] | None = None

    # ---- the transaction ---------------------------------------------------------------------------

    @property
    def has_changes(self) -> bool:
        """Whether there is anything to write."""
        return bool(self.changes) or self.has_new_head

    @property
    def has_new_head(self) -> bool:
        """Whether the extents or the garbage have changed."""
        return self.extents is not self.committed or self._garbage is not self._committed_garbage

    @property
    def has_garbage(self) -> bool:
        """Whether removed items are still in the store."""
        return bool(self._garbage)

    @property
    def has_collections(self) -> bool:
        """Whether any collection has an item."""
        return not RESERVED.issuperset(self.extents)

    @property
    def has_work(self) -> bool:
        """Whether the row needs an activation even if nobody calls it."""
        return bool(self._garbage) or OUTBOX in self.extents

    def payload(self, state: bytes | None) -> bytes | None:
        """Return the row's payload, given that of its state and reminders."""
        if not (self.extents or self._garbage):
            return state
        return with_head(state, encode([self.extents, self._garbage]), has_runs=RUNS in self.extents)

    def committed_payload(self, state: bytes | None) -> bytes | None:
        """Return the row's payload as of the last write, without its garbage."""
        return with_head(state, encode([self.committed, []])) if self.committed else state

    def commit(self) -> None:
        """Record that the changes were written."""
        self.committed = self.extents
        self._committed_garbage = self._garbage
        self.changes = {}
        self._replaced = {}
        self._staged_bytes = 0

    def roll_back(self) -> None:
        """Forget the changes since the last write."""
        self.extents = self.committed
        self._garbage = self._committed_garbage
        self.changes = {}
        self._replaced = {}
        self._staged_bytes = 0
        self.note_rollback()

    def note_rollback(self) -> None:
        """Tell the open iterations that changes were undone."""
        for reader in self._readers or ():
            reader.rolled_back()

    def draft(self) -> Any:
        """Return a copy of the changes since the last write, for `restore`."""
        return dict(self.changes), None if self.extents is self.committed else dict(self.extents), self._garbage

    def restore(self, draft: Any) -> None:
        """Replace the changes since the last write by a `draft`, or by none."""
        changes, extents, self._garbage = draft or cast("Any", ({}, None, self._committed_garbage))
        self.changes = dict(changes)
        self.extents = self.committed if extents is None else dict(extents)

    def subtract(self, draft: Any) -> None:
        """Forget the changes of a `draft`, which were written."""
        written = draft[0]
        self.changes = {key: new for key, new in self.changes.items() if key not in written or written[key] is not new}
        if self.extents is not self.committed:
            self.resize(OUTBOX, self.committed.get(OUTBOX, Extent("")))
            self.extents = self.committed if self.extents == self.committed else self.extents

    # ---- changing ----------------------------------------------------------------------------------

    @property
    def has_readers(self) -> bool:
        """Whether an iteration is open, which must learn of each item that goes."""
        return bool(self._readers)

    @property
    def turn_bytes_max(self) -> int:
        """The most bytes that one turn may add."""
        return max(TURN_BYTES, TURN_STATES * self._store.max_state_bytes)

    def reserve(self, size: int) -> bool:
        """Count the bytes of items that are about to be set, or return False if the turn would have too many."""
        if self._staged_bytes + size > self.turn_bytes_max:  # some may have been replaced or removed since
            self._staged_bytes = sum(ITEM_BYTES + len(value) for value in self.changes.values() if value is not None)
            if self._staged_bytes + size > self.turn_bytes_max:
                return False
        self._staged_bytes += size
        return True

    def change(self, key: str, old: bytes | None, new: bytes | None) -> None:
        """Set an item whose present value is `old`, or delete it with None."""
        self.changes[key] = new
        committed = self._replaced.setdefault(key, old)
        for reader in self._readers or ():
            reader.changed(key, committed, new)

    def resize(self, name: str, extent: Extent) -> None:
        """Set an extent. An empty one is forgotten."""
        if self.extents is self.committed:
            self.extents = dict(self.committed)
        if extent.size:
            self.extents[name] = extent
        else:
            self.extents.pop(name, None)

    def discard(self, after: str, until: str, largest: int) -> None:
        """Have the items in a range of keys deleted by `sweep`. The keys must not be used again."""
        self.changes = {key: value for key, value in self.changes.items() if value is None or not after < key <= until}
        self._garbage += ((after, until, largest),)
        for reader in self._readers or ():
            reader.discarded(after, until)

    def remove(self, name: str) -> None:
        """Remove a collection."""
        if (extent := self.extents.get(name)) is not None:
            self.resize(name, Extent(extent.prefix))
            self.discard(extent.prefix, extent.bound, extent.largest)

    def remove_collections(self) -> None:
        """Remove all collections, also those that the class no longer declares. Messages and runs stay."""
        for name in [name for name in self.extents if name not in RESERVED]:
            self.remove(name)

    async def sweep(self, check: Callable[[], object] = lambda: None) -> None:
        """Delete about a page of garbage with the next write. `check` raises if that may no longer be changed."""
        deleted = 0
        while (garbage := self._garbage) and deleted < PAGE:
            after, until, largest = garbage[0]
            page, is_last = await self._page(after, until, largest)
            check()
            if self._garbage is garbage:  # otherwise another task of the turn has changed it meanwhile
                for key, value in page:
                    self.change(key, value, None)
                self._garbage = garbage[1:] if is_last else ((page[-1][0], until, largest), *garbage[1:])
                deleted += len(page) if is_last else PAGE

    # ---- reading -----------------------------------------------------------------------------------

    async def find(self, key: str, *, is_own: bool) -> bytes | None:
        """Return an item's value. With `is_own`, the running turn's changes count."""
        found = None
        if not (is_own and key in self.changes):
            found = (await self._store.find_items(self._row, [key])).get(key)
        return self.changes.get(key, found) if is_own else found

    def between(
        self, after: str, until: str, largest: int, most: int = PAGE, *, is_own: bool = False, what: str = "the row"
    ) -> ItemReader:
        """Iterate over the items with ``after < key <= until``, reading up to `most` at a time; see `item_reader`."""
        read = partial(self._page, until=until, largest=largest, most=most)
        reader: ItemReader
        if is_own:
            reader = OwnReader(what, read, after, until, self.changes)
        else:
            going = (key for key, value in self.changes.items() if value is None and key.startswith("l"))
            reader = SnapshotReader(what, read, after, until, self._replaced, going)
        if self._readers is None:
            self._readers = weakref.WeakSet()
        self._readers.add(reader)
        return reader

    async def _page(self, after: str, until: str, largest: int, most: int = PAGE) -> tuple[list[Item], bool]:
        """Return the first stored items of a range, and whether there are no more."""
        # The store reads on past `until`, into collections whose items may be larger.
        following = (extent.largest for extent in self.committed.values() if extent.prefix > after)
        size = max(min(most, PAGE, PAGE_BYTES // max([largest, *following])), 1)
        page = [item for item in await self._store.items(self._row, after, size) if item[0] <= until]
        return page, len(page) < size or page[-1][0] == until

    # ---- receipts ----------------------------------------------------------------------------------

    async def take_receipt(self, sender: str) -> tuple[int, bool]:
        """Return the number of a sender's last message here, and whether that was given up instead of handled.

        The receipt leaves the cache, because the turn that follows may replace it.
        """
        if (cached := self._receipts.pop(sender, None)) is not None:
            return cached
        found = await self.find(f"~{sender}", is_own=False) if self._may_have_receipts else None
        self._may_have_receipts = True
        return (0, False) if found is None else tuple(decode(found))

    async def load_receipts(self, senders: list[str]) -> None:
        """Bring some receipts into the cache, with one request."""
        self._may_have_receipts = True
        missing = [sender for sender in senders if sender not in self._receipts]
        found = await self._store.find_items(self._row, [f"~{sender}" for sender in missing]) if missing else {}
        known = {sender: self._receipts.pop(sender) for sender in senders if sender in self._receipts}
        for sender in senders:
            stored = found.get(f"~{sender}")
            self.cache_receipt(sender, known.get(sender) or ((0, False) if stored is None else tuple(decode(stored))))

    def last_received(self, sender: str) -> int:
        """Return the number of a sender's last message here, as far as the cache knows."""
        return self._receipts.get(sender, (0, False))[0]

    def has_looked_for(self, sender: str) -> bool:
        """Return whether a sender's receipt, or its absence, is in the cache."""
        return sender in self._receipts

    def note_waiting(self, sender: str, number: int) -> None:
        """Remember that a message was found in its sender's row, until the sender's next turn here."""
        self._waiting[sender] = number
        if len(self._waiting) > RECEIPTS_CACHED:
            del self._waiting[next(iter(self._waiting))]

    def is_known_to_wait(self, sender: str) -> bool:
        """Return whether `note_waiting` holds for a sender."""
        return sender in self._waiting

    def take_waiting(self, sender: str) -> int | None:
        """Return and forget what `note_waiting` was told."""
        return self._waiting.pop(sender, None)

    def lacks_receipt(self, sender: str) -> bool:
        """Return whether a sender's receipt was looked for in vain."""
        return self._receipts.get(sender) == (0, False)

    def forget_receipts(self) -> None:
        """Empty the cache, which has receipts that were not written."""
        self._receipts = {}
        self._may_have_receipts = True

    def cache_receipt(self, sender: str, receipt: tuple[int, bool]) -> None:
        """Remember a committed receipt."""
        self._receipts[sender] = receipt
        if len(self._receipts) > RECEIPTS_CACHED:
            del self._receipts[next(iter(self._receipts))]

    @staticmethod
    def receipt_item(sender: str, receipt: tuple[int, bool]) -> Item:
        """Return the item that stores a receipt. It is not part of any extent, so it outlives `delete_state`."""
        return f"~{sender}", encode(receipt)
