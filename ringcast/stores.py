"""Stores for durable state: `MemoryStore` for tests, and the interfaces that a custom store implements.

``Node(store=…)`` takes an address, so most programs need nothing from here. See docs/operations/stores.md.

A custom store implements `Store`. Some features need more:

* Dicts, queues, kept topics, stored collections and ``context.send`` need `ItemStore`.
* Indexes and ``expire_after`` need `IndexStore`. Any other store gets each `Write` as a tuple of its first nine fields.
* ``erase``, and the removal of old rows and receipts, need `RemovingStore`.
* Cleaning up many rows with one request needs `RangeStore`.
* ``sql_view`` needs the method ``create_view(name, prefix)``.

A wrapper might compress or encrypt what it writes. So the methods for the last four items are used only if the class
that defines ``write``, or a subclass of it, defines them too. A wrapper that leaves the data alone names them, as in
``self.read_rows = inner.read_rows``.

A custom store also gets up to three requests a second for the cluster's membership row. They run on the application's
event loop, so a loop that is blocked for ``takeover_after`` counts as an unavailable store.
"""

from .runtime.stores import (
    Claim,
    Claimed,
    Entry,
    Head,
    IndexStore,
    ItemRange,
    ItemStore,
    ListingStore,
    MemoryStore,
    OpenTransaction,
    Outcome,
    PatchedPayload,
    PromptStore,
    RangeItems,
    RangeStore,
    RemovingStore,
    Reply,
    Row,
    RowVersion,
    Store,
    Told,
    Write,
    Written,
    commit,
    store_at,
    with_indexes,
    with_items,
    with_listing,
    with_removal,
)

__all__ = [
    "Claim",
    "Claimed",
    "Entry",
    "Head",
    "IndexStore",
    "ItemRange",
    "ItemStore",
    "ListingStore",
    "MemoryStore",
    "OpenTransaction",
    "Outcome",
    "PatchedPayload",
    "PromptStore",
    "RangeItems",
    "RangeStore",
    "RemovingStore",
    "Reply",
    "Row",
    "RowVersion",
    "Store",
    "Told",
    "Write",
    "Written",
    "commit",
    "store_at",
    "with_indexes",
    "with_items",
    "with_listing",
    "with_removal",
]
