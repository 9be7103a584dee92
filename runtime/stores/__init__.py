"""Storage for durable state: the `Store` protocol and its memory, SQLite, PostgreSQL and Redis implementations."""

from __future__ import annotations

from .address import store_at
from .commit import commit
from .interfaces import (
    Claim,
    Claimed,
    ItemStore,
    ListingStore,
    Outcome,
    PromptStore,
    Reply,
    Store,
    Told,
    Write,
    Written,
    with_items,
    with_listing,
)
from .memory import MemoryStore

__all__ = [
    "Claim",
    "Claimed",
    "ItemStore",
    "ListingStore",
    "MemoryStore",
    "Outcome",
    "PromptStore",
    "Reply",
    "Store",
    "Told",
    "Write",
    "Written",
    "commit",
    "store_at",
    "with_items",
    "with_listing",
]
