"""Iterates over the items of a collection while turns change them.

The store is read page by page. `RowItems` tells each open reader of every change, and the reader keeps *overrides* for
the keys that it has yet to reach: values that count instead of the stored ones, with None for an absent item.

* A `TurnReader`, inside the running turn, keeps the new values. It skips keys that are added, so every loop ends.
* A `SnapshotReader` keeps the old values, and so yields the collection as it was committed when the reader was opened.
"""

from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Mapping
from typing import NamedTuple

KEPT_BYTES_MAX = 16 << 20
"""The most bytes of old keys and values that one reader keeps."""


class ItemPage(NamedTuple):
    """The keys and values of one read, in order, and whether they are the last of their range."""

    items: list[tuple[str, bytes]]
    is_last: bool

    @property
    def last_key(self) -> str:
        """The key after which the next page begins."""
        key, _ = self.items[-1]
        return key


ReadPage = Callable[[str], Awaitable[ItemPage]]
"""Returns the first stored items after a key."""

Overrides = Mapping[str, bytes | None]


class ItemReader:
    """Yields the items with ``after < key <= until`` in order. `name` stands for the collection in error messages."""

    def __init__(self, name: str, read_page: ReadPage, after: str, until: str, overrides: Overrides) -> None:
        self._name = name
        self._read_page = read_page
        self._until = until
        self._position = after
        """The last key that was yielded or skipped."""
        self._read_until = after
        """The last key that the pages so far have covered."""
        self._overrides = {key: value for key, value in overrides.items() if after < key <= until}
        self._buffer: deque[tuple[str, bytes | None]] = deque()
        """The items between those two keys."""
        self._failure: str | None = None
        """Why the iteration cannot continue, if it cannot."""

    def __aiter__(self) -> ItemReader:
        return self

    async def __anext__(self) -> tuple[str, bytes]:
        """Return the next item, or raise `RuntimeError` if changes have made that impossible."""
        while self._buffer or self._read_until < self._until:
            if self._failure is not None:
                raise RuntimeError(f"{self._name} changed during the iteration: {self._failure}. Read it again")
            if not self._buffer:
                page = await self._read_page(self._read_until)
                page_end = self._until if page.is_last else page.last_key
                self._fill_buffer(dict(page.items), page_end)
                continue

            key, buffered = self._buffer.popleft()
            self._position = key
            value = self._take_value(key, buffered)
            if value is not None:
                return key, value
        raise StopAsyncIteration

    def _fill_buffer(self, items: dict[str, bytes | None], page_end: str) -> None:
        """Buffer the stored items of a page, merged with the overrides in its range."""
        for key, value in self._overrides.items():
            if self._read_until < key <= page_end:
                items[key] = value
        self._buffer = deque(sorted(items.items()))
        self._read_until = page_end

    def _take_value(self, key: str, buffered: bytes | None) -> bytes | None:
        """Return the value to yield for a key, or None to skip it, and forget its override."""
        return self._overrides.pop(key, buffered)

    def on_change(self, key: str, old: bytes | None, new: bytes | None) -> None:
        """Called when a turn changes an item whose committed value is `old`."""

    def on_discard(self, after: str, until: str) -> None:
        """Called when a turn removes a range of keys. `on_change` follows as each is deleted from the store."""

    def on_rollback(self) -> None:
        """Called when a turn's changes are undone."""


class TurnReader(ItemReader):
    """A reader inside a turn. Its first overrides are the turn's changes so far."""

    def __init__(self, name: str, read_page: ReadPage, after: str, until: str, overrides: Overrides) -> None:
        super().__init__(name, read_page, after, until, overrides)
        self._skipped_keys = {key for key, value in self._overrides.items() if value is None}
        """Keys that did not exist when the iteration began."""
        self._discarded_ranges: list[tuple[str, str]] = []

    def _take_value(self, key: str, buffered: bytes | None) -> bytes | None:
        value = super()._take_value(key, buffered)
        if key in self._skipped_keys:
            return None
        for after, until in self._discarded_ranges:
            if after < key <= until:
                return None
        return value

    def on_change(self, key: str, old: bytes | None, new: bytes | None) -> None:
        """Keep the new value, if the key is still ahead."""
        if self._position < key <= self._until:
            is_added = old is None and key not in self._overrides
            if is_added:
                self._skipped_keys.add(key)
            self._overrides[key] = new

    def on_discard(self, after: str, until: str) -> None:
        """Skip the range, if a part of it is still ahead."""
        if until > self._position and after < self._until:
            self._discarded_ranges.append((after, until))

    def on_rollback(self) -> None:
        """Fail the iteration if it holds any of the undone changes."""
        if self._overrides or self._discarded_ranges:
            self._failure = "a turn whose changes it had read was rolled back"


class SnapshotReader(ItemReader):
    """A reader outside the running turn. Its first overrides are the values that the turn has replaced so far."""

    def __init__(
        self, name: str, read_page: ReadPage, after: str, until: str, overrides: Overrides, trimmed_keys: Iterable[str]
    ) -> None:
        """`trimmed_keys` are those that the running turn deletes from lists, perhaps without reading their values."""
        super().__init__(name, read_page, after, until, overrides)
        self._start = after
        self._kept_bytes = 0
        self._keys_at_risk = [key for key in trimmed_keys if after < key <= until and key not in self._overrides]
        """Keys whose values are lost to this reader if the turn commits before their page is read."""

    def _fill_buffer(self, items: dict[str, bytes | None], page_end: str) -> None:
        has_lost_items = any(self._read_until < key <= page_end and key not in items for key in self._keys_at_risk)
        # Before the first item that does no harm: the reader then yields the list as it was after the trim.
        if has_lost_items and self._position != self._start:
            self._failure = "items that it had not reached were removed"
        super()._fill_buffer(items, page_end)

    def _take_value(self, key: str, buffered: bytes | None) -> bytes | None:
        if key in self._overrides:  # `_fill_buffer` has already applied it.
            old = self._overrides.pop(key)
            self._kept_bytes -= len(key) + len(old or b"")
        return buffered

    def on_change(self, key: str, old: bytes | None, new: bytes | None) -> None:
        """Keep the old value, if this is the first change of an item that has yet to be read."""
        is_unread = self._read_until < key <= self._until
        if not is_unread or key in self._overrides or self._failure is not None:
            return
        self._overrides[key] = old
        self._kept_bytes += len(key) + len(old or b"")
        if self._kept_bytes > KEPT_BYTES_MAX:
            self._overrides.clear()
            self._failure = f"over {KEPT_BYTES_MAX >> 20} MiB were replaced ahead of the reader"
