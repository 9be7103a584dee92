"""Storage for durable state: the `Store` protocol and its memory, SQLite, PostgreSQL and Redis implementations."""

from __future__ import annotations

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
from .memory import MemoryStore
from .patched_payloads import PatchedPayload
from .transactions import OpenTransaction, RowVersion

__all__ = [
    "Claim",
    "Claimed",
    "Entry",
    "Head",
    "IndexStore",
    "ItemStore",
    "ListingStore",
    "MemoryStore",
    "OpenTransaction",
    "Outcome",
    "PatchedPayload",
    "PromptStore",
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
