"""`Scan`: the one loop that pages through a store. A chore that knows its row reads that instead."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from itertools import batched
from typing import TYPE_CHECKING, Any, Protocol

from ringcast._timing.clock import monotonic

if TYPE_CHECKING:
    from ...stores import Head, IndexStore, RemovingStore, Store


IDLE_SHARE = 2.0
"""The pause after each piece of a chore, as a multiple of its duration."""

WORK_MAX = 1.0
"""The seconds that the work on a page counts as at most. Work that takes longer has mostly waited."""

FIRST_ITEMS, ITEMS = 4, 256
"""The items in the first page of a row, which may reach into large items behind the range, and in the largest."""


class Scan[T]:
    """An async iterator over pages, which may be empty. Begun again after an error, it repeats the page that failed.

    Attributes:
        pages: How many pages are done with.
    """

    def __init__(
        self, read: Callable[[Any], Awaitable[tuple[list[T], Any]]], after: Any = None, *, is_paced: bool = False
    ) -> None:
        """Page by `read`, which takes a cursor and returns a page with the next cursor, or with None at the end.

        A scan that `is_paced` leaves the store and the node alone for most of the time.
        """
        self.pages = 0
        self._read = read
        self._after = after
        self._is_paced = is_paced
        self._given: tuple[Any, float, float] | None = None
        """Of the page in hand: the next cursor, the seconds that reading it took, and when it was given out."""

    def __aiter__(self) -> Scan[T]:
        self._given = None
        return self

    async def __anext__(self) -> list[T]:
        if self._given is not None:
            (after, seconds, given_at), self._given = self._given, None
            self.pages += 1
            if after is None:
                raise StopAsyncIteration
            self._after = after
            if self._is_paced:
                await asyncio.sleep(IDLE_SHARE * (seconds + min(monotonic() - given_at, WORK_MAX)))
        began = monotonic()
        page, after = await self._read(self._after)
        self._given = after, (now := monotonic()) - began, now
        return page

    def rest(self) -> Scan[T]:
        """Return another scan, which begins with the page in hand."""
        return Scan(self._read, self._after)


def heads(store: IndexStore, prefix: str, *, is_paced: bool = False) -> Scan[Head]:
    """Scan the rows whose names begin with `prefix`, without their payloads."""
    return Scan(partial(store.heads, prefix), is_paced=is_paced)


def leftovers(store: RemovingStore) -> Scan[str]:
    """Scan for the rows that have no payload, or a receipt."""
    return Scan(store.leftovers, is_paced=True)


def due_rows(store: Store, before: float, after: tuple[float, str] | None, size: int) -> Scan[tuple[float, str]]:
    """Scan the due times and names of the rows that are due before a time; see `Store.due`."""

    async def read(last: tuple[float, str] | None) -> tuple[list[tuple[float, str]], object]:
        page = await store.due(before, last, size)
        return page, page[-1] if len(page) == size else None

    return Scan(read, after)


class _HasItems(Protocol):
    async def items(self, row: str, after: str, limit: int, /) -> list[tuple[str, bytes]]: ...

    async def find_items(self, row: str, keys: Sequence[str], /) -> dict[str, bytes]: ...


def items(store: _HasItems, row: str, prefix: str, most: int = ITEMS) -> Scan[tuple[str, bytes]]:
    """Scan a row's items whose keys extend `prefix`, at `most` so many at a time."""

    async def read(cursor: tuple[str, int]) -> tuple[list[tuple[str, bytes]], object]:
        after, size = cursor
        page = [item for item in await store.items(row, after, size) if item[0].startswith(prefix)]
        return page, (page[-1][0], min(4 * size, most)) if len(page) == size else None

    return Scan(read, (prefix, FIRST_ITEMS))


async def first_items(store: _HasItems, row: str, prefix: str, after: str, most: float) -> list[tuple[str, bytes]]:
    """Return up to `most` items of a row whose keys begin with `prefix`, and follow `after`."""
    found: list[tuple[str, bytes]] = []
    while len(found) < most:
        size = int(min(most - len(found), ITEMS))
        page = [item for item in await store.items(row, after, size) if item[0].startswith(prefix)]
        found += page
        if len(page) < size:
            break
        after = page[-1][0]
    return found


async def find_items(store: _HasItems, row: str, keys: Iterable[str]) -> dict[str, bytes]:
    """Look up any number of items in one row."""
    found: dict[str, bytes] = {}
    for page in batched(keys, ITEMS, strict=False):
        found |= await store.find_items(row, page)
    return found
