"""Lists the rows of the durable actors that were spawned below a keyed one, so that its erasure finds them.

Such a row has an entry under `CHILDREN` while it holds anything, like that of an index. The entry's key begins with the
child's path, which begins with that of the keyed actor.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import AsyncIterator
from typing import TYPE_CHECKING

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


def _start(path: str) -> str:
    return json.dumps(path)[1:-1][:_PATH_MAX]


def _key(path: str, row: str) -> str:
    return f"{_start(path)} {hashlib.blake2b(row.encode(), digest_size=16).hexdigest()}"


def with_entry(write: Write, key: str, *, is_listed: bool) -> Write:
    """Return a write that also adds or removes its row's entry. A store takes entries only beside an item."""
    return write._replace(items=write.items or ((SPAN, None),), index_id=CHILDREN, entries=((key, is_listed),))


async def children_of(store: ItemStore, path: str) -> AsyncIterator[tuple[str, str]]:
    """Yield the entry's key and the row of each listed actor below a path."""
    async for page in scan.items(store, CHILDREN, _start(f"{path}/")):
        for key, value in page:
            if (found := actor_of_row(row := value.decode())) is not None and found[1][1].startswith(f"{path}/"):
                yield key, row


class ChildEntry(TurnParticipant):
    """The entry of one spawned actor's row."""

    __slots__ = ("_cell", "_is_listed", "_is_planned", "_key")

    stage = WriteStage.DERIVED

    def __init__(self, cell: TransactionalCell, key: str, *, is_listed: bool) -> None:
        self._cell = cell
        self._key = key
        self._is_listed = self._is_planned = is_listed

    @classmethod
    async def join(cls, cell: TransactionalCell) -> None:
        """Keep the entry of a spawned actor, if a keyed one is above it and the store allows it."""
        if "]/" not in (path := cell.key[1]) or not cell.store.is_readable(cell.row.name):
            return
        key = _key(path, cell.row.name)
        try:
            found = await cell.store.index_store().find_items(CHILDREN, [key])
        except (ConfigError, StoreError):  # an actor works also where no items can be kept
            return
        cell.join(cls(cell, key, is_listed=bool(found)))

    def prepare(self) -> bool:
        """Ask for a write if an earlier release has left the row without an entry."""
        return self._cell.row.is_stored and not self._is_listed

    def add_to(self, write: Write, state: bytes) -> Write:
        """Add the entry with the row's first content, and remove it with the last."""
        items = self._cell.items
        self._is_planned = write.payload is not None or (items is not None and bool(items.extents))
        self._is_planned |= self._is_listed and bool(write.entries)  # it keeps an ended run
        return (
            write if self._is_planned == self._is_listed else with_entry(write, self._key, is_listed=self._is_planned)
        )

    def commit(self) -> None:
        """Note whether the entry is stored."""
        self._is_listed = self._is_planned
