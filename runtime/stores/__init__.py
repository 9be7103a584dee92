"""Storage for durable state: the `Store` protocol and its memory, SQLite, PostgreSQL and Redis implementations.

* The protocol: `interfaces` (start here). `transactions`, `registers`, `item_ranges` and `sql_views` are optional.
* The stores: `sqlite`, `postgresql`, `redis`, and `memory` with `memory_enqueued` and `sorted_items`.
* Opening one: `address` creates a store from its address, which `url` parses.
* Using one: `commit` retries a write until its outcome is known, and `versions` notices changed rows.
* Parts of the implementations: `connections`, `spare_connections`, `group_commit`, `patched_payloads` and `untraced`.
* Messages that applications enqueue: `enqueue_statements` and `enqueued_items`.
* Stores that applications have written: `opting_in` and `plain_writes` keep optional methods and fields away from them.
* Copies and backups: `transfer` and `backup_file`.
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
