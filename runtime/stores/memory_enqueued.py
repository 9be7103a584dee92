"""The enqueued messages in a `MemoryStore`, which stands in for PostgreSQL in tests."""

import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

from .enqueued_items import ROW, Page, waiting_key

if TYPE_CHECKING:
    from .memory import MemoryStore


class MemoryEnqueued:
    """Does for a `MemoryStore` what the application's INSERT and `PostgreSQLEnqueued` do for PostgreSQL.

    Attributes:
        was_used: Whether a message was ever added. Until then no node polls, so other tests see no extra requests.
    """

    def __init__(self, store: MemoryStore, change_items: Callable[[Sequence[tuple[str, bytes]]], None]) -> None:
        """Take the store, and a function that sets items of the row without a write."""
        self.was_used = False
        self._store = store
        self._change_items = change_items
        self._clock = 0

    def add(self, prefix: str, message_id: str, value: bytes) -> None:
        """Store a message of a transaction that has committed."""
        self.was_used = True
        self._change_items([(waiting_key(prefix, self._tick(), message_id), value)])

    async def microseconds(self) -> int:
        return self._tick()

    def _tick(self) -> int:
        """Return the Unix time in microseconds. It grows by a millisecond with each call, also in virtual time."""
        self._clock = max(self._clock + 1000, int(time.time() * 1_000_000))
        return self._clock

    async def page(self, after: str, before: str, limit: int, max_bytes: int) -> Page:
        page = Page([], [])
        for key, value in await self._store.items(ROW, after, limit):
            if key < before:
                page.keys.append(key)
                if max_bytes > 0:
                    page.values.append(value)
                max_bytes -= len(value)
        return page
