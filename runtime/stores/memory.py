"""The in-memory store for tests and simulations. It behaves like the other stores but ends with the process."""

from __future__ import annotations

import asyncio
import os
import uuid
from collections.abc import AsyncIterator, Sequence
from dataclasses import dataclass, field

from .interfaces import COMMITTED, FENCED, Claim, Claimed, Write, Written
from .sorted_items import SortedItems

__all__ = ["MemoryStore"]

_PRUNE_SLICE = 5000
"""Rows and replies that `prune` looks at before it yields to the loop."""


@dataclass(slots=True)
class _Row:
    ver: int = 0
    lineage: str = ""
    view: int = 0
    op_id: bytes = b""
    schema: int = 0
    payload: bytes | None = None
    due: float | None = None
    replies: dict[str, tuple[int, bytes, float]] = field(default_factory=dict[str, tuple[int, bytes, float]])
    """Maps each key to (row version, reply, expiry time), oldest first."""


class MemoryStore:
    """A `Store` in memory. Nodes in one process can share an instance."""

    def __init__(self, store_id: str | None = None) -> None:
        """Create an empty store. Its id is random unless a simulation supplies one."""
        self.name = "memory:"
        self._id = uuid.uuid4().hex if store_id is None else store_id
        self._process = os.getpid() if store_id is None else None
        self._rows: dict[str, _Row] = {}
        self._items: dict[str, SortedItems] = {}

    @property
    def is_new(self) -> bool:
        """Whether no row was claimed yet."""
        return not self._rows

    async def open(self) -> str:
        """See `Store`. The copy in a forked process is a separate store and gets a new id.

        An id supplied by a simulation never changes, because simulated processes share one object.
        """
        if self._process is not None and self._process != os.getpid():
            self._id, self._process = uuid.uuid4().hex, os.getpid()
        return self._id

    async def claim(self, claim: Claim) -> Claimed | None:
        """See `Store`."""
        await asyncio.sleep(0)  # yield to the loop, as the other stores do
        row = self._rows.setdefault(claim.id, _Row(lineage=claim.lineage, view=claim.view))
        if row.lineage == claim.lineage and row.view > claim.view:
            return None
        row.ver += 1
        row.lineage, row.view = claim.lineage, claim.view
        return Claimed(row.ver, row.schema, row.payload)

    async def write(self, write: Write) -> Written:
        """See `Store`."""
        await asyncio.sleep(0)
        row = self._rows.get(write.id)
        if row is None or row.ver != write.ver:
            return COMMITTED if row is not None and row.op_id == write.op_id else FENCED
        row.ver += 1
        row.op_id, row.schema, row.payload, row.due = write.op_id, write.schema, write.payload, write.due
        if write.items:
            self._items.setdefault(write.id, SortedItems()).change(write.items)
        for reply in write.replies:
            row.replies.pop(reply.key, None)
            row.replies[reply.key] = row.ver, reply.reply, reply.expires
        if write.keep is not None:
            for key in list(row.replies)[: max(len(row.replies) - write.keep, 0)]:
                del row.replies[key]
        return COMMITTED

    async def reply(self, id: str, key: str, now: float) -> bytes | None:
        """See `Store`."""
        await asyncio.sleep(0)
        row = self._rows.get(id)
        found = None if row is None else row.replies.get(key)
        return None if found is None or found[2] <= now else found[1]

    async def due(self, before: float, after: tuple[float, str] | None, limit: int) -> list[tuple[float, str]]:
        """See `Store`."""
        await asyncio.sleep(0)
        found = sorted((row.due, id) for id, row in self._rows.items() if row.due is not None and row.due < before)
        return [one for one in found if after is None or one > after][:limit]

    async def items(self, id: str, after: str | None, limit: int) -> list[tuple[str, bytes]]:
        """See `ItemStore`."""
        await asyncio.sleep(0)
        return self._items[id].page(after, limit) if id in self._items else []

    async def find_items(self, id: str, keys: Sequence[str]) -> dict[str, bytes]:
        """See `ItemStore`."""
        await asyncio.sleep(0)
        return self._items[id].find(keys) if id in self._items else {}

    async def ids(self, prefix: str, limit: int = 1000) -> AsyncIterator[list[str]]:
        """See `ListingStore`."""
        found = [id for id, row in self._rows.items() if id.startswith(prefix) and row.payload is not None]
        for start in range(0, len(found), limit):
            await asyncio.sleep(0)
            yield found[start : start + limit]

    async def prune(self, now: float) -> int:
        """See `Store`."""
        await asyncio.sleep(0)
        count = seen = 0
        for row in list(self._rows.values()):
            seen += 1 + len(row.replies)
            if seen > _PRUNE_SLICE:
                seen = 0
                await asyncio.sleep(0)
            for key in [key for key, (_, _, expires) in row.replies.items() if expires <= now]:
                del row.replies[key]
                count += 1
        return count

    async def close(self) -> None:
        """See `Store`. The rows are kept, so the store can be reopened."""
