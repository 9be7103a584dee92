"""Tells whether rows have changed, with one request for all of them, so that an idle node is nearly silent.

A node looks at many rows only to learn that no other cluster has touched them. Every claim and write raises a row's
version, so the node reads a row only when its version differs from the one at its last look.

The versions are a hint. Where one is unknown, the caller reads the row as if it had changed.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping

from ringcast._timing.clock import monotonic
from ringcast.errors import StoreError

from .opting_in import not_own

INTERVAL = 1.0
"""The least seconds between two requests, and the greatest age of a version when it is asked for."""

FORGET = 30.0
"""Seconds after which a row that nobody has asked for is left out of the requests."""


class RowVersions:
    """The recent versions of the rows that one store's users keep asking for."""

    def __init__(self, read: Callable[[list[str]], Awaitable[Mapping[str, int]]]) -> None:
        """Take the function that reads the versions of some rows in one request. A missing row has version 0."""
        self._read = read
        self._asked: dict[str, float] = {}
        self._found: Mapping[str, int] = {}
        self._read_at = float("-inf")
        self._reading = asyncio.Lock()

    @property
    def fresh_for(self) -> float:
        """Seconds until `of` reads the versions again."""
        return max(self._read_at + INTERVAL - monotonic(), 0.0)

    async def of(self, row: str) -> int | None:
        """Return a recent version of a row, or None if the row is new here or the store does not answer."""
        return (await self.of_all([row])).get(row)

    async def of_all(self, rows: Iterable[str]) -> Mapping[str, int]:
        """Return recent versions by row, with those of `rows` for which `of` would have one."""
        asked_at = monotonic()
        self._asked.update(dict.fromkeys(rows, asked_at))
        async with self._reading:
            if asked_at >= self._read_at + INTERVAL:
                self._asked = {row: at for row, at in self._asked.items() if at > asked_at - FORGET}
                self._found = dict[str, int]()
                self._read_at = monotonic()
                with contextlib.suppress(StoreError):  # the caller's own read reports it
                    self._found = await self._read(list(self._asked))
            return self._found


def versions_of(store: object) -> RowVersions | None:
    """Return a store's `RowVersions`, which only the stores on servers have. They read rows as `read_rows` does."""
    found = None if not_own(store, ["read_rows"]) else getattr(store, "versions", None)
    return found if isinstance(found, RowVersions) else None
