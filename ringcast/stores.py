"""Where durable state is kept: `MemoryStore` for tests, and what a store of your own implements.

``Node(store=…)`` takes an address, so most programs need nothing from here. See docs/operations/stores.md.
"""

from .runtime.stores import (
    Claim,
    Claimed,
    Entry,
    Head,
    IndexStore,
    ItemStore,
    ListingStore,
    MemoryStore,
    Outcome,
    PromptStore,
    Reply,
    Row,
    Store,
    Told,
    Write,
    Written,
    commit,
    store_at,
    with_indexes,
    with_items,
    with_listing,
)

__all__ = [
    "Claim",
    "Claimed",
    "Entry",
    "Head",
    "IndexStore",
    "ItemStore",
    "ListingStore",
    "MemoryStore",
    "Outcome",
    "PromptStore",
    "Reply",
    "Row",
    "Store",
    "Told",
    "Write",
    "Written",
    "commit",
    "store_at",
    "with_indexes",
    "with_items",
    "with_listing",
]
