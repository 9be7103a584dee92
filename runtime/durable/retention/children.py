"""Lists the durable actors that were spawned below a keyed actor, so that its erasure finds their rows.

The list is stored like an index, under the id `CHILDREN`. A child's row has an entry while it holds any data. The
entry's key begins with the child's path, and so the descendants of one actor form one range of keys.
"""

import hashlib
import json
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING, NamedTuple

from ringcast.errors import ConfigError, StoreError

from ..access import scan
from ..rows.row_names import actor_of_row
from ..turn.participant import TurnParticipant, WriteStage
from .rules import SPAN

if TYPE_CHECKING:
    from ...stores import ItemStore, Write
    from ..turn.cell import TransactionalCell

CHILDREN = '["ringcast:Children"]'

_PATH_MAX = 800
"""The most characters of a path in an entry's key, whose length stores limit."""


class ListedChild(NamedTuple):
    """A spawned actor: the name of its row, its path, and the key of its entry."""

    row: str
    path: str
    entry: str


def _key_prefix(path: str) -> str:
    escaped = json.dumps(path)[1:-1]  # This is ASCII without NUL, which every store accepts.
    return escaped[:_PATH_MAX]


def _entry_key(path: str, row: str) -> str:
    digest = hashlib.blake2b(row.encode(), digest_size=16).hexdigest()
    return f"{_key_prefix(path)} {digest}"


def with_entry(write: Write, key: str, *, is_listed: bool) -> Write:
    """Return a write that also adds or removes its row's entry."""
    # Stores accept entries only together with an item. Spawned actors have no span, so deleting it changes nothing.
    items = write.items or ((SPAN, None),)
    return write._replace(items=items, index_id=CHILDREN, entries=((key, is_listed),))


async def children_of(store: ItemStore, path: str) -> AsyncIterator[ListedChild]:
    """Yield the listed actors below a path, at any depth."""
    prefix = f"{path}/"
    async for page in scan.items(store, CHILDREN, _key_prefix(prefix)):
        for entry, value in page:
            row = value.decode()
            class_and_key = actor_of_row(row)
            if class_and_key is None:
                continue
            _, key = class_and_key
            child_path = key[1]
            # Long paths are truncated in the keys, so the range may include the children of another actor.
            if child_path.startswith(prefix):
                yield ListedChild(row, child_path, entry)


class ChildEntry(TurnParticipant):
    """Adds and removes the entry of one spawned actor, as part of that actor's own writes."""

    __slots__ = ("_cell", "_is_listed", "_key", "_will_be_listed")

    stage = WriteStage.DERIVED

    def __init__(self, cell: TransactionalCell, key: str, *, is_listed: bool) -> None:
        self._cell = cell
        self._key = key
        self._is_listed = is_listed
        self._will_be_listed = is_listed

    @classmethod
    async def join(cls, cell: TransactionalCell) -> None:
        """Maintain the entry of a spawned actor, if it has a keyed ancestor and the store supports entries."""
        path = cell.key[1]
        has_keyed_ancestor = "]/" in path  # as in /Cart['ann']/helper
        if not has_keyed_ancestor or not cell.store.is_readable(cell.row.name):
            return
        key = _entry_key(path, cell.row.name)
        try:
            found = await cell.store.index_store().find_items(CHILDREN, [key])
        except ConfigError, StoreError:
            return  # The actor must also work in a store that cannot keep items.
        cell.join(cls(cell, key, is_listed=bool(found)))

    def prepare(self) -> bool:
        """Request a write if a state is stored without an entry; see `ringcast.legacy`."""
        return self._cell.row.is_stored and not self._is_listed

    def add_to(self, write: Write, state: bytes) -> Write:
        """Add the entry with the row's first data, and remove it with the last."""
        items = self._cell.items
        has_data = write.payload is not None or (items is not None and bool(items.extents))
        # A write that leaves no other data, but has index entries of its own, archives a run.
        keeps_archived_run = self._is_listed and bool(write.entries)
        self._will_be_listed = has_data or keeps_archived_run
        if self._will_be_listed == self._is_listed:
            return write
        return with_entry(write, self._key, is_listed=self._will_be_listed)

    def commit(self) -> None:
        """Record whether the entry is now stored."""
        self._is_listed = self._will_be_listed
