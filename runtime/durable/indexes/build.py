"""A build: walks over the rows of a class, and repairs those whose entries are not kept; see `stamps`.

It holds one page of rows at a time. A build that starts again skips what is done, without reading its states.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator

from ringcast.errors import NOT_SENT, StoreError

from ...stores import Head, IndexStore, Outcome, Write
from ..access import scan
from .entries import Entries
from .keys import LIST
from .stamps import is_kept

BATCH, BATCH_BYTES = 128, 4 << 20
"""Maximum rows and bytes that are repaired at once. An actor's save may have to wait for one such batch."""

SLICE = 16
"""States that are decoded before other tasks get a turn."""


def batches(heads: list[Head]) -> Iterator[list[str]]:
    """Group rows by `BATCH` and `BATCH_BYTES`."""
    batch: list[str] = []
    size = 0
    for head in heads:
        batch.append(head[0])
        size += head[4]
        if len(batch) == BATCH or size >= BATCH_BYTES:
            yield batch
            batch = []
            size = 0
    if batch:
        yield batch


class Build:
    """One walk. After an error, `run` goes on with the same page."""

    def __init__(self, store: IndexStore, prefix: str, entries: Entries) -> None:
        """Prepare to walk the rows whose names begin with `prefix`."""
        self._store = store
        self._entries = entries
        self._scan = scan.heads(store, prefix)
        self._total: int | None = None
        self.checked = self.repaired = 0

    def __str__(self) -> str:
        """Say how far it is."""
        total = "" if self._total is None else f" of {max(self._total, self.checked):,}"
        return f"{self.checked:,}{total} rows are done"

    async def run(self, proceed: Callable[[], Awaitable[bool]]) -> bool:
        """Walk to the end and return True, unless `proceed` returns False before a step.

        Raises:
            StoreError: If the store is unavailable.
        """
        stamp = self._entries.stamp
        if not await proceed():
            return False
        async for page in self._scan:
            stale = [head for head in page if not is_kept(stamp, head[1], head[2], head[3])]
            if self._total is None and len(stale) >= BATCH:  # only a build that takes long is worth the count
                self._total = self.checked + sum([len(heads) async for heads in self._scan.rest()])
            for batch in batches(stale):
                while batch:
                    if not await proceed():
                        return False
                    batch = await self._repair(batch)
            if not await proceed():
                return False
            self.checked += len(page)
        return True

    async def _repair(self, ids: list[str]) -> list[str]:
        """Repair rows, and return those to look at again. One that has vanished needs nothing."""
        store = self._store
        entries = self._entries
        stored = await store.read_rows(ids, LIST)
        rows = [row for row in stored if not is_kept(entries.stamp, row.ver, row.owner, row.op_id)]
        writes: list[Write] = []
        for number, row in enumerate(rows, 1):
            writes.append(entries.repair(row)[0])
            if number % SLICE == 0:
                await asyncio.sleep(0)
        again: list[str] = []
        outcomes = await asyncio.gather(*map(store.write, writes), return_exceptions=True)
        for row, written in zip(rows, outcomes, strict=True):
            if isinstance(written, BaseException):
                raise written
            if written.outcome is Outcome.UNKNOWN:
                raise StoreError(written.why, certainty=NOT_SENT)
            if written.outcome is Outcome.FENCED:
                again.append(row.id)
        self.repaired += len(rows) - len(again)
        return again
