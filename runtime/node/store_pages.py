"""`StorePages`: sends a snapshot of this node's SQLite file in pages, so that a borrower can check code against it.

The request is ``{"what": "store page", "token": t, "is_first": bool}``. The first begins a read transaction. Together
the pages are a msgpack stream of each batch's table and records, and an empty page ends it.
"""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import aclosing

from ringcast.errors import RingcastError

from ..activation.host import Host
from ..stores.address import file_of
from ..stores.sqlite.transfer import SQLiteReader
from ..stores.transfer import pack

PAGE_BYTES = 1 << 20

ABANDONED_AFTER = 30.0
"""Seconds without a request after which a snapshot ends, because it keeps SQLite from shortening its log."""


class StorePages:
    """The snapshots that are being read."""

    def __init__(self, host: Host, store_name: str) -> None:
        self._host = host
        self._store_name = store_name
        self._snapshots: dict[str, tuple[AsyncGenerator[bytes], asyncio.TimerHandle]] = {}
        """By token, the remaining pages, and the timer that abandons them."""

    async def next_page(self, token: str, *, is_first: bool) -> bytes:
        """Return the next page of a snapshot."""
        if token in self._snapshots:
            pages, timer = self._snapshots.pop(token)
            timer.cancel()
        elif is_first:
            pages = self._pages()
        else:
            raise RingcastError(f"node {self._host.node_id} has ended the snapshot of its store; repeat the command")
        page = await anext(pages, b"")
        if page:
            self._snapshots[token] = pages, self._host.loop.call_later(ABANDONED_AFTER, self._abandon, token)
        return page

    def _abandon(self, token: str) -> None:
        pages, _ = self._snapshots.pop(token)
        self._host.background(pages.aclose())

    async def _pages(self) -> AsyncGenerator[bytes]:
        async with aclosing(SQLiteReader(file_of(self._store_name))) as reader:
            await reader.open()
            async with aclosing(reader.read()) as batches:
                async for batch in batches:
                    packed = pack([batch.table.value, batch.records])
                    for start in range(0, len(packed), PAGE_BYTES):
                        yield packed[start : start + PAGE_BYTES]
