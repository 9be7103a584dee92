"""`Items`: a built-in actor's view of its row's items, with the uncommitted changes of the running turn."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Sequence
from typing import Any, cast

from ...actors.durable import DurableActor
from ..activation.context.activation_context import cell_of
from ..durable.durable_cell import DurableCell
from ..stores.item_ranges import ItemRange, RangeItems, read_small_ranges
from ..stores.sorted_items import SortedItems
from ..stores.versions import versions_of
from .shared import shared_of

PAGE, PAGE_BYTES = 256, 16 << 20
"""Maximum items and bytes in one read."""


class Items(ABC):
    """Sorted values by key, and a small `head` that is committed with them."""

    def __init__(self) -> None:
        self.changes: dict[str, bytes | None] = {}

    @property
    @abstractmethod
    def head(self) -> dict[str, Any]:
        """The owner's counters."""

    @property
    def page_size(self) -> int:
        """The number of items that can be read at once, judged by the largest that was written."""
        return max(PAGE_BYTES // int(self.head.get("largest", PAGE_BYTES // PAGE)), 1)

    def set(self, key: str, value: bytes | None) -> None:
        """Change an item with the next commit. None deletes it."""
        self.changes[key] = value
        if value is not None and len(value) > PAGE_BYTES // PAGE:
            self.note_size(len(value))

    def note_size(self, size: int) -> None:
        """Make `page_size` allow for a value of this many bytes."""
        if size > self.head.get("largest", PAGE_BYTES // PAGE):
            self.head["largest"] = size

    def forget_sizes(self) -> None:
        """Return to the full `page_size`, because no large value is left."""
        self.head.pop("largest", None)

    async def find(self, keys: Sequence[str]) -> dict[str, bytes]:
        """Return the items that have one of these keys."""
        unchanged = [key for key in keys if key not in self.changes]
        found = await self._find(unchanged) if unchanged else {}
        return found | {key: value for key in keys if (value := self.changes.get(key)) is not None}

    async def page(self, prefix: str, after: str = "") -> tuple[list[tuple[str, bytes]], str | None]:
        """Return some items whose keys extend `prefix`, in order, and the `after` of the next page or None."""
        after = after or prefix
        size = self.page_size
        stored = [item for item in await self._page(after, size) if item[0].startswith(prefix)]
        last = stored[-1][0] if len(stored) == size else None
        merged: dict[str, bytes | None] = dict(stored)
        for key, value in self.changes.items():
            if key.startswith(prefix) and after < key <= (last or key):
                merged[key] = value
        return sorted((key, value) for key, value in merged.items() if value is not None), last

    async def pages(self, prefix: str) -> AsyncIterator[list[tuple[str, bytes]]]:
        """Yield all items whose keys extend `prefix`."""
        after: str | None = ""
        while after is not None:
            page, after = await self.page(prefix, after)
            yield page

    async def version(self) -> int | None:
        """Return a number that differs soon after anybody has changed the stored items, or None if there is none."""
        return None

    async def commit(self) -> None:
        """Write the changes and the head atomically. The changes are forgotten even if that fails."""
        if self.changes:
            changes = self.changes
            self.changes = {}
            await self._write(tuple(changes.items()))

    @abstractmethod
    async def _find(self, keys: Sequence[str]) -> dict[str, bytes]: ...

    @abstractmethod
    async def _page(self, after: str, limit: int) -> list[tuple[str, bytes]]: ...

    @abstractmethod
    async def _write(self, changes: tuple[tuple[str, bytes | None], ...]) -> None: ...


class StoredItems(Items):
    """The items of a durable actor, whose state is the head."""

    def __init__(self, actor: DurableActor[dict[str, Any]]) -> None:
        """Bind to a running actor. Raise `ConfigError` if the store keeps no items."""
        super().__init__()
        store = shared_of(actor).store
        self._actor = actor
        self._cell = cast("DurableCell", cell_of(actor))
        self._store = store.item_store()
        self._row = store.row_of(self._cell.actor_class.actor, self._cell.key)

    @property
    def head(self) -> dict[str, Any]:
        return self._actor.state

    def stage(self, changes: tuple[tuple[str, bytes | None], ...]) -> None:
        """Write changes with the running turn's own save. Unlike after `set`, reads see them only afterwards."""
        self._cell.require_transaction("context.save()").items += changes

    async def all_if_few(self) -> RangeItems:
        """Return all stored items whose keys are ASCII, or None if they are too many for a small range."""
        [found] = await read_small_ranges(self._store, [ItemRange(self._row, " ", "\x7f")])
        return found

    async def version(self) -> int | None:
        versions = versions_of(self._store)
        return None if versions is None else await versions.of(self._row)

    async def _find(self, keys: Sequence[str]) -> dict[str, bytes]:
        return await self._store.find_items(self._row, keys)

    async def _page(self, after: str, limit: int) -> list[tuple[str, bytes]]:
        return await self._store.items(self._row, after or None, limit)

    async def _write(self, changes: tuple[tuple[str, bytes | None], ...]) -> None:
        await self._cell.require_transaction("context.save()").save_items(changes)


class MemoryItems(Items):
    """Items that end with their actor."""

    def __init__(self) -> None:
        super().__init__()
        self._head: dict[str, Any] = {}
        self._items = SortedItems()

    @property
    def head(self) -> dict[str, Any]:
        return self._head

    async def _find(self, keys: Sequence[str]) -> dict[str, bytes]:
        return self._items.find(keys)

    async def _page(self, after: str, limit: int) -> list[tuple[str, bytes]]:
        return self._items.page(after, limit)

    async def _write(self, changes: tuple[tuple[str, bytes | None], ...]) -> None:
        self._items.change(changes)
