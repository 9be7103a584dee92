"""Storage for durable state: the `Store` protocol and its memory, SQLite, PostgreSQL and Redis implementations.

Start at `interfaces`, which has the protocol, and `memory`, which is its shortest implementation.
"""

from .address import store_at
from .commit import commit
from .interfaces import (
    Claim,
    Claimed,
    Entry,
    Head,
    IndexStore,
    ItemStore,
    ListingStore,
    Outcome,
    PromptStore,
    RemovingStore,
    Reply,
    Row,
    Store,
    Told,
    Write,
    Written,
    with_indexes,
    with_items,
    with_listing,
    with_removal,
)
from .item_ranges import ItemRange, RangeItems, RangeStore
from .memory import MemoryStore
from .patched_payloads import PatchedPayload
from .transactions import OpenTransaction, RowVersion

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
