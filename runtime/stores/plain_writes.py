"""Gives a store that keeps no indexes its writes without the fields for them, so that it can unpack nine."""

from typing import Any, NamedTuple, cast

from .interfaces import INDEX_METHODS, Reply, Store, Told, Write, Written
from .opting_in import not_own


class _NineFields(NamedTuple):
    id: str
    ver: int
    op_id: bytes
    schema: int
    payload: bytes | None
    due: float | None = None
    replies: tuple[Reply, ...] = ()
    keep: int | None = None
    items: tuple[tuple[str, bytes | None], ...] = ()


PlainWrite: Any = type("PlainWrite", (_NineFields, Write), {"__slots__": (), "index_id": "", "entries": ()})
"""A `Write` that is a tuple of nine fields. The other two can still be read, so it can be passed on to any store."""


class _GetsPlainWrites:
    """Stands for a store in everything but its writes."""

    __slots__ = ("_fitted_store",)

    def __init__(self, store: Store) -> None:
        self._fitted_store = store

    def __getattr__(self, name: str) -> Any:
        found = getattr(self._fitted_store, name)
        return self._begin if name == "begin" and found is not None else found

    async def write(self, write: Write) -> Written:
        return await self._fitted_store.write(_plain(write))

    def _begin(self, write: Write, told: Told[Written], /) -> None:
        cast("Any", self._fitted_store).begin(_plain(write), told)


def _plain(write: Write) -> Write:
    assert not write.entries, "entries are made only for an IndexStore"
    return cast("Write", PlainWrite(*write[:9]))


def fitted(store: Store) -> Store:
    """Return the store as a node uses it: itself if it is an `IndexStore`."""
    return cast("Store", _GetsPlainWrites(store)) if not_own(store, INDEX_METHODS) else store
