"""Keeps the index entries and the view's JSON of one activation in step with its writes.

Both are derived from a copy that is decoded from the bytes of the write, and never from the actor's own objects. A
thread may have changed those since they were encoded, and an index function or a serializer could change them, for
example by reading a `functools.cached_property`. A copy takes over those records of the last one whose bytes are the
same, and that nobody has changed; see `decoded_records`.

Rejected: deriving them from the live objects to save that decoding. Adding a view could then change an application's
results.
"""

import os
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from ringcast.errors import StaleActivation, StoreError, VersionConflict

from ....actors.ref import is_spawned
from ...stores import Claimed, Write
from ...stores.sql_views import JSON_ITEM
from ..rows.row_format import split_head
from ..rows.row_names import actor_of_row
from ..turn.encoding_cache import CACHE_FROM_BYTES, EncodingCache
from ..turn.participant import TurnParticipant, WriteStage
from . import stamps
from .entries import Entries, Keys, listed_in, with_entries
from .keys import LIST, key_part

if TYPE_CHECKING:
    from ..turn.cell import TransactionalCell


class OwnEntries(TurnParticipant):
    """The entries of one claimed row."""

    __slots__ = ("_cell", "_decoded", "_end", "_entries", "_has_written", "_planned", "_saved")

    stage = WriteStage.DERIVED

    def __init__(self, cell: TransactionalCell, entries: Entries) -> None:
        self._cell = cell
        self._entries = entries
        self._decoded: EncodingCache | None = None
        """The records of the last copy of the state, while the actor is saved often."""
        self._saved: Keys = ()
        self._planned: Keys = ()
        self._has_written = False
        """Whether the row has the state as this code has loaded it, with the defaults of new fields."""
        self._end: str | None = None
        """The end of the entries' keys; None if the row's name does not hold the actor's key."""

    async def load(self, name: str, claimed: Claimed) -> Claimed | None:
        """Read which entries a row has, and repair them if they are not kept. Return None if it needs a new claim."""
        store = self._cell.store
        entries = self._entries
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
        except StaleActivation, VersionConflict:
            return None
        return replace(claimed, ver=claimed.ver + 1, payload=split_head(write.payload)[0])

    def first_operation(self) -> int:
        """Return the number from which the activation counts its `op_id`s."""
        return stamps.first_operation(self._entries.stamp, os.urandom(11))

    def add_to(self, write: Write, state: bytes) -> Write:
        """Add the changes of entries to a write of the encoded `state`.

        Raises:
            StoreError: If an index has no value that it can hold.
        """
        cell = self._cell
        entries = self._entries
        json = None
        is_same_state = cell.row.is_stored and state == cell.state.last_saved
        if write.payload is None or is_spawned(cell.key):
            self._planned = ()
        elif is_same_state and (self._has_written or self._end is None):
            self._planned = self._saved
            return write
        else:
            self._planned, json = self._derive(state, may_leave_out=is_same_state, needs_json=True)
        if entries.has_view:
            write = write._replace(items=(*write.items, (JSON_ITEM, json)))
        return with_entries(write, entries.id, self._saved, self._planned)

    def _derive(self, packed: bytes, *, may_leave_out: bool, needs_json: bool) -> tuple[Keys, bytes | None]:
        """Return the entries and the JSON of an encoded state; see `add_to` for errors.

        Args:
            packed: The state, as it is to be saved.
            may_leave_out: Whether an index may lack a value. A state that a build has left out may stay as it is.
            needs_json: Whether to make the JSON, if the class has a view.
        """
        cell = self._cell
        entries = self._entries
        if self._end is None:
            raise cell.failure(
                f"{cell.name:.200} is not saved: its key is too long for a class with an index or a view; "
                "use a shorter key, such as a hash"
            )
        try:
            state = self._copy_of(packed, needs_json=needs_json)
        except StoreError as error:
            # A class without an index would save this state too. A build leaves it out in the same way.
            entries.report(error)
            return (), None
        try:
            keys = entries.of(cell.key, self._end, state, (lambda _: None) if may_leave_out else None)
        except StoreError as error:
            raise cell.failure(f"{error.args[0]}. The change is not saved") from error.__cause__
        return keys, entries.json_item(cell.key, state) if needs_json else None

    def _copy_of(self, packed: bytes, *, needs_json: bool) -> Any:
        """Decode a state, or only the part that the indexes read. Raise `StoreError` if it does not load."""
        cell = self._cell
        is_for_view = needs_json and self._entries.has_view
        kept = None
        # A copy of a part would push the other records, which the view needs, out of the cache.
        displaces_records = self._entries.has_view and not is_for_view
        if len(packed) >= CACHE_FROM_BYTES and not displaces_records and not cell.life.is_ending:
            self._decoded = self._decoded or EncodingCache(cell.host.loop)
            kept = self._decoded.use()
        with self._entries.states.reusing(kept) as states:
            if is_for_view:
                return states.load(cell.key, states.form.schema, packed)
            return states.load_for_indexes(cell.key, packed)

    def close(self) -> None:
        """Free what only further writes would need."""
        if self._decoded is not None:
            self._decoded.drop()

    def may_share(self, has_new_state: bool) -> bool:
        """Return True, or raise `StoreError` if the present state has no value for an index."""
        may_fail = self._entries.has_indexes or self._end is None
        if has_new_state and may_fail and self._cell.spawn_state is None:
            self._derive(self._cell.state.pack(), may_leave_out=False, needs_json=False)
        return True

    def commit(self) -> None:
        """Note that the last planned write is stored."""
        self._saved = self._planned
        self._has_written = True
