"""Reads from the senders' rows which messages still wait; see `retention.rules` for what follows from that."""

from __future__ import annotations

import asyncio
import math
import re
from collections import OrderedDict
from collections.abc import AsyncIterator, Sequence
from contextvars import Context
from itertools import starmap
from typing import TYPE_CHECKING

from ringcast.errors import NOT_SENT, CodecError, StoreError

from ...stores import RemovingStore
from ...stores.interfaces import RECEIPT
from ..access import scan
from ..rows.row_items import AT_ONCE, decode
from ..rows.work import Work, work_in
from .batches import is_waiting
from .outbox import MESSAGES, Sent, line_name

if TYPE_CHECKING:
    from ...codec.codec import Codec

Receipt = tuple[str, str, bytes]
"""The row, the key and the value of a receipt's item."""

COLLECTED = '["ringcast:collected"]'
"""A row that is created before the first receipt is removed."""

PAGE, ROWS = 256, 32
"""The items or ids, and the whole rows, in one read."""

ORIGINS_MAX = 100_000
"""The lines whose senders' rows a node keeps in mind. For any other, it searches all rows that have work."""

OWN_ROWS = '["ringcast:'
_LEDGERS = '["ringcast:Queue",', '["ringcast:Log",'
"""Begin the names of ringcast's own rows, and of those among them to which messages can be sent."""

_RECEIPT = re.compile(RECEIPT + "[0-9a-f]{32}")


class Senders:
    """The outboxes in one store. Each method raises `StoreError` if it is unavailable, or a message does not decode."""

    def __init__(self, store: RemovingStore, codec: Codec) -> None:
        """Use an open store."""
        self._store, self._codec = store, codec
        self._searching = asyncio.Lock()
        self._origins: OrderedDict[str, tuple[str, int]] = OrderedDict()
        self._searches = 0
        self._found: tuple[int, dict[str, int]] = 0, {}
        """The number of the last search that has ended well, and its result."""

    async def holds(self, origin: tuple[str, str] | None, line: str, number: int) -> bool:
        """Return whether a message waits in its sender's row.

        `origin` is that row and the prefix of its outbox. An earlier release does not tell it, so all are searched.
        """
        if origin is None:
            has_collected = await self._store.read_rows([COLLECTED], RECEIPT)
            return not has_collected or is_waiting(line, number, await self.first_waiting())
        key = f"{origin[1]}{number:016x}"
        found = await self._store.find_items(origin[0], [key])
        return key in found and self._decoded(origin[0], (key, found[key])).error is None

    def note_origin(self, line: str, row: str, number: int) -> None:
        """Remember the row that a line's last message came from, so that `unneeded` has only that to read."""
        self._origins[line] = row, number
        if len(self._origins) > ORIGINS_MAX:
            self._origins.popitem(last=False)

    async def unneeded(self, receipts: list[Receipt]) -> list[Receipt]:
        """Return those of some receipts whose senders are done with their messages."""
        numbers = [(key.removeprefix(RECEIPT), decode(value)[0]) for _, key, value in receipts]
        highest: dict[str, int] = {}
        for line, number in numbers:
            if line not in self._origins:
                first = await self.first_waiting()
                break
            row = self._origins[line][0]
            highest[row] = max(highest.get(row, number), number)
        else:
            first, rows = dict[str, int](), list(highest.items())
            for start in range(0, len(rows), ROWS):
                await self._read(rows[start : start + ROWS], first)
        for line, number in numbers:
            if line not in first and self._origins.get(line, ("", None))[1] == number:
                del self._origins[line]
        return [one for one, told in zip(receipts, numbers, strict=True) if not is_waiting(*told, first)]

    async def first_waiting(self) -> dict[str, int]:
        """Return the lowest number that waits in each line, from a search that begins after this call."""
        before = self._searches
        async with self._searching:
            if self._found[0] <= before:
                self._searches += 1
                self._found = self._searches, await self._search()
            return self._found[1]

    async def _search(self) -> dict[str, int]:
        first: dict[str, int] = {}
        async for rows in self._rows_with_work():
            await self._read([(row, math.inf) for row in rows], first)
        return first

    async def _read(self, rows: Sequence[tuple[str, float]], first: dict[str, int]) -> None:
        """Add the lowest waiting number of each line to `first`. Each row is read up to the number given with it."""

        async def read(row: str, highest: float) -> None:
            async for page in scan.items(self._store, row, MESSAGES):
                for sent in (self._decoded(row, item) for item in page):
                    if sent.number > highest:
                        return
                    if sent.error is None:
                        line = line_name(row, sent.target[:2])
                        first[line] = min(first.get(line, sent.number), sent.number)

        await Context().run(asyncio.gather, *starmap(read, rows))  # the tasks must not belong to a running turn

    async def _rows_with_work(self) -> AsyncIterator[list[str]]:
        """Yield at least each row that has a message all the while. Its `due` then stays `AT_ONCE`."""
        async for page in scan.due_rows(self._store, AT_ONCE + 1, (0.0, ""), PAGE):
            for start in range(0, len(page), ROWS):
                rows = await self._store.read_rows([id for _, id in page[start : start + ROWS]], RECEIPT)
                yield [row.id for row in rows if Work.MESSAGES in work_in(row.payload)]

    def _decoded(self, row: str, item: tuple[str, bytes]) -> Sent:
        try:
            return Sent.from_item(item, self._codec)
        except (CodecError, TypeError, ValueError) as error:
            raise StoreError(f"a message in the row {row} does not decode: {error}", certainty=NOT_SENT) from error


def is_receipt(key: str) -> bool:
    """Return whether an item's key is that of a receipt."""
    return _RECEIPT.fullmatch(key) is not None


async def receipts_of(store: RemovingStore, row: str) -> AsyncIterator[Receipt]:
    """Yield the receipts in a row."""
    if row.startswith(OWN_ROWS) and not row.startswith(_LEDGERS):  # users choose the keys of a dict's items
        return
    async for page in scan.items(store, row, RECEIPT):
        for key, value in page:
            if is_receipt(key):
                yield row, key, value
