"""Keeps the index entries of one activation in step with its writes."""

from __future__ import annotations

import os
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import StaleActivation, StoreError, VersionConflict

from ....actors.ref import is_spawned
from ...stores import Claimed, Write
from ...stores.sql_views import JSON_ITEM
from ..rows.row_format import split_head
from ..rows.row_names import actor_of_row
from ..turn.participant import Participant, Stage
from . import stamps
from .entries import Entries, Keys, listed_in, with_entries
from .keys import LIST, key_part

if TYPE_CHECKING:
    from ..turn.cell import TransactionalCell


class OwnEntries(Participant):
    """The entries of one claimed row."""

    __slots__ = ("_cell", "_end", "_entries", "_has_written", "_planned", "_saved")

    stage = Stage.DERIVED

    def __init__(self, cell: TransactionalCell, entries: Entries) -> None:
        """Start with none."""
        self._cell, self._entries = cell, entries
        self._saved: Keys = ()
        self._planned: Keys = ()
        self._has_written = False
        """Whether the row has the state as this code has loaded it, with the defaults of new fields."""
        self._end: str | None = None
        """The end of the entries' keys; None if the row's name does not hold the actor's key."""

    async def load(self, name: str, claimed: Claimed) -> Claimed | None:
        """Read which entries a row has, and repair them if they are not kept. Return None if it needs a new claim."""
        store, entries = self._cell.store, self._entries
        self._end = None if (found := actor_of_row(name)) is None else key_part(found[1])
        if claimed.schema == 0:  # it never had a state
            return claimed
        rows = await store.index_store().read_rows([name], LIST)
        if not rows or (row := rows[0]).ver != claimed.ver:
            return None
        self._saved = listed_in(row)
        if stamps.is_kept(entries.stamp, row.ver, row.owner, row.op_id):
            return claimed
        write, self._saved = entries.repair(row, is_starting=True)
        try:
            await store.write(write)
        except (StaleActivation, VersionConflict):
            return None
        return replace(claimed, ver=claimed.ver + 1, payload=split_head(write.payload)[0])

    def first_operation(self) -> int:
        """Return the number from which the activation counts its `op_id`s."""
        return stamps.first_operation(self._entries.stamp, os.urandom(11))

    def add_to(self, write: Write, state: bytes) -> Write:
        """Add the changes of entries to a write of the actor's present state.

        Raises:
            StoreError: If an index has no value that it can hold.
        """
        cell, entries, json = self._cell, self._entries, None
        is_same_state = cell.row.is_stored and state == cell.state.last_saved
        if write.payload is None or is_spawned(cell.key):
            self._planned = ()
        elif is_same_state and (self._has_written or self._end is None):
            self._planned = self._saved
            return write
        else:
            present = cast("Any", cell.actor).state
            if is_same_state:  # a state that a build has left out may stay as it is
                self._planned = entries.of(cell.key, self._end or "", present, lambda _: None)
            else:
                self._planned = self.present()
            json = entries.json_item(cell.key, present)
        if entries.has_view:
            write = write._replace(items=(*write.items, (JSON_ITEM, json)))
        return with_entries(write, entries.id, self._saved, self._planned)

    def present(self) -> Keys:
        """Return the entries of the actor's present state; see `add_to` for errors."""
        cell = self._cell
        if self._end is None:
            raise cell.failure(
                f"{cell.name:.200} is not saved: its key is too long for a class with an index or a view"
            )
        try:
            return self._entries.of(cell.key, self._end, cast("Any", cell.actor).state)
        except StoreError as error:
            raise cell.failure(f"{error.args[0]}. The change is not saved") from error.__cause__

    def may_share(self, has_new_state: bool) -> bool:
        """Return True, or raise `StoreError` if the present state has no value for an index."""
        if has_new_state and self._cell.spawn_state is None:
            self.present()
        return True

    def commit(self) -> None:
        """Note that the last planned write is stored."""
        self._saved, self._has_written = self._planned, True
