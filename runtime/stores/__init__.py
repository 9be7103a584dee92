"""Storage for durable state: the `Store` protocol and its memory, SQLite, PostgreSQL and Redis implementations."""

from __future__ import annotations

from .address import store_at
from .commit import commit
from .interfaces import Claim, Claimed, Outcome, PromptStore, Reply, Store, Told, Write, Written
from .memory import MemoryStore

__all__ = [
    "Claim",
    "Claimed",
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
]
