"""Iterates over the items of a collection while turns change them.

The store is read page by page, so each reader is told of the changes ahead of it, and lays them over its pages:

* A reader *inside* the running turn keeps the new values. It leaves out keys that are added, so every loop ends.
* Any other reader keeps the old values, and so yields the collection as it was committed when the reader was opened.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping

Item = tuple[str, bytes]
ReadPage = Callable[[str], Awaitable[tuple[list[Item], bool]]]
"""Returns the first stored items after a key, and whether there are no more."""

KEPT_BYTES_MAX = 16 << 20
"""The most bytes of old keys and values that one reader keeps."""


class ItemReader:
    """Yields the items with ``after < key <= until`` in order. `what` names the collection in errors."""

    def __init__(self, what: str, read: ReadPage, after: str, until: str, known: Mapping[str, bytes | None]) -> None:
        """Start with the `known` values, which count instead of the stored ones. None stands for no item."""
        self._what = what
        self._read_page = read
        self._until = until
        self._yielded = self._read = after
        """The last key that was yielded, and the last that a page has covered."""
        self._known = {key: value for key, value in known.items() if after < key <= until}
        self._page: deque[tuple[str, bytes | None]] = deque()
        self._problem: str | None = None

    def __aiter__(self) -> ItemReader:
        """Return the reader itself."""
        return self

    async def __anext__(self) -> Item:
        """Return the next item, or raise `RuntimeError` if the reader no longer knows it."""
        while self._page or self._read < self._until:
            if self._problem is not None:
                raise RuntimeError(f"{self._what} changed during the iteration: {self._problem}. Read it again")
            if not self._page:
                page, is_last = await self._read_page(self._read)
                self._add(dict(page), self._until if is_last else page[-1][0])
                continue
            self._yielded, value = self._page.popleft()
            if (value := self._present(self._yielded, value)) is not None:
                return self._yielded, value
        raise StopAsyncIteration

    def _add(self, page: dict[str, bytes | None], last: str) -> None:
        page.update((key, value) for key, value in self._known.items() if self._read < key <= last)
        self._page = deque(sorted(page.items()))
        self._read = last

    def _present(self, key: str, value: bytes | None) -> bytes | None:
        return self._known.pop(key, value)

    def changed(self, key: str, old: bytes | None, new: bytes | None) -> None:
        """Note that a turn has changed an item."""

    def discarded(self, after: str, until: str) -> None:
        """Note that a turn has removed a range of keys. `changed` follows when they are deleted."""

    def rolled_back(self) -> None:
        """Note that a turn's changes are undone."""


class OwnReader(ItemReader):
    """A reader inside a turn. `known` has the turn's changes so far."""

    def __init__(self, what: str, read: ReadPage, after: str, until: str, known: Mapping[str, bytes | None]) -> None:
        """See `ItemReader`."""
        super().__init__(what, read, after, until, known)
        self._left_out = {key for key, value in self._known.items() if value is None}
        self._gone: list[tuple[str, str]] = []

    def _present(self, key: str, value: bytes | None) -> bytes | None:
        value = super()._present(key, value)
        is_gone = self._gone and any(after < key <= until for after, until in self._gone)
        return None if is_gone or key in self._left_out else value

    def changed(self, key: str, old: bytes | None, new: bytes | None) -> None:
        """Keep the new value."""
        if self._yielded < key <= self._until:
            if old is None and key not in self._known:
                self._left_out.add(key)
            self._known[key] = new

    def discarded(self, after: str, until: str) -> None:
        """Leave out the range."""
        if until > self._yielded and after < self._until:
            self._gone.append((after, until))

    def rolled_back(self) -> None:
        """Fail if the reader has kept any of those changes."""
        if self._known or self._gone:
            self._problem = "a turn whose changes it had read was rolled back"


class SnapshotReader(ItemReader):
    """A reader outside the running turn. `known` has the values that the turn has replaced so far."""

    def __init__(
        self, what: str, read: ReadPage, after: str, until: str, known: Mapping[str, bytes | None], going: Iterable[str]
    ) -> None:
        """See `ItemReader`. The running turn deletes the keys `going`, perhaps without having read their values."""
        super().__init__(what, read, after, until, known)
        self._start = after
        self._bytes = 0
        self._going = [key for key in going if after < key <= until and key not in self._known]

    def _add(self, page: dict[str, bytes | None], last: str) -> None:
        is_missing = any(self._read < key <= last and key not in page for key in self._going)
        if is_missing and self._yielded != self._start:  # before the first item, it is the list as it was trimmed
            self._problem = "items that it had not reached were removed"
        super()._add(page, last)

    def _present(self, key: str, value: bytes | None) -> bytes | None:
        if key in self._known:
            self._bytes -= len(key) + len(self._known.pop(key) or b"")
        return value

    def changed(self, key: str, old: bytes | None, new: bytes | None) -> None:
        """Keep the old value."""
        if self._read < key <= self._until and key not in self._known and self._problem is None:
            self._known[key] = old
            self._bytes += len(key) + len(old or b"")
            if self._bytes > KEPT_BYTES_MAX:
                self._known.clear()
                self._problem = f"over {KEPT_BYTES_MAX >> 20} MiB were replaced ahead of the reader"
