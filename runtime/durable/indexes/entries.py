"""Computes the index entries of a class's rows, and adds their changes to writes."""

from __future__ import annotations

import base64
import os
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import NOT_SENT, StoreError

from ....actors.index_tokens import tokens_of
from ....actors.ref import display, is_spawned
from ...stores import IndexStore, Row, Write
from ..rows.class_names import stored_name
from ..rows.row_items import decode, encode
from ..rows.row_names import actor_of_row, row_id
from . import stamps
from .keys import LIST, entry_key, key_part
from .saved_states import SavedStates, bare

if TYPE_CHECKING:
    from ....actors.actor import ActorType
    from ....actors.durable import DurableActor

Keys = tuple[str, ...]
"""The keys of one row's entries."""


def index_id(class_name: str) -> str:
    """Return the id under which the entries of a class are items, given its name in rows."""
    return row_id("ringcast:Index", class_name)


def listed_in(row: Row) -> Keys:
    """Return the entries that a row has, which was read with its item `LIST`."""
    return () if row.item is None else tuple(decode(row.item))


def with_entries(write: Write, index: str, old: Keys, new: Keys) -> Write:
    """Return a write that also changes its row's entries from `old` to `new`."""
    if old == new:
        return write
    changes = (*((key, False) for key in old if key not in new), *((key, True) for key in new if key not in old))
    return Write(*write[:8], (*write.items, (LIST, encode(new) if new else None)), index, changes)


async def without_entries(store: IndexStore, class_name: str, write: Write) -> Write:
    """Return a write that also drops all entries of its row, even those of indexes that the class has no longer."""
    listed = tuple(key for row in await store.read_rows([write.id], LIST) for key in listed_in(row))
    return with_entries(write, index_id(class_name), listed, ())


class Entries:
    """The index entries of one version of a class.

    Attributes:
        id: See `index_id`.
        stamp: See `stamps`.
    """

    def __init__(self, actor: ActorType, states: SavedStates, report: Callable[[StoreError], None]) -> None:
        """Work for a class with indexes. `report` gets the reason for which a repair has left an actor out."""
        self.actor, self._states, self._report = actor, states, report
        self._indexes = cast("type[DurableActor[Any]]", actor.cls).__indexes__
        self.id = index_id(stored_name(actor))
        self.stamp = base64.b64decode(tokens_of(actor)[0])[: stamps.STAMP_BYTES]

    def of(self, key: Any, end: str, state: Any, failed: Callable[[StoreError], None] | None = None) -> Keys:
        """Return the entries of a state. `end` is the result of `key_part`.

        Raises:
            StoreError: If an index has no value that it can hold, unless `failed` takes that error.
        """
        keys: list[str] = []
        for one in self._indexes:
            try:
                if (value := one.function(state)) is not None:
                    keys.append(entry_key(one.name, value, end))
            except Exception as cause:  # whatever the application's function raises
                name = display(self.actor.name, key)
                what = f"{name}: its state has no value for the index {one.name}: {type(cause).__name__}: {cause}"
                error = StoreError(what, certainty=NOT_SENT, actor=name)
                if failed is None:
                    raise error from cause
                failed(error)
        return tuple(keys)

    def repair(self, row: Row, *, is_starting: bool = False) -> tuple[Write, Keys]:
        """Return the write that gives a row the right entries, and these entries.

        A row that is left out gets no stamp, so the next build tries it again. An actor that `is_starting` and will run
        needs the stamp, because a build would fence it.
        """
        keys: Keys = ()
        errors: list[StoreError] = []
        if (payload := bare(row.payload)) is not None:
            if (found := actor_of_row(row.id)) is None:
                errors.append(StoreError(f"{row.id}: its key is too long for an index", certainty=NOT_SENT))
            elif not is_spawned(key := found[1]):
                try:
                    keys = self.of(key, key_part(key), self._states.load(key, row.schema, payload), errors.append)
                except StoreError as error:
                    errors, is_starting = [error], False
        for reason in errors:
            self._report(reason)
        stamp = bytes(stamps.STAMP_BYTES) if errors and not is_starting else self.stamp
        op_id = stamps.repair_operation(stamp, os.urandom(6), row.ver + 1)
        write = Write(row.id, row.ver, op_id, row.schema, row.payload, row.due)
        return with_entries(write, self.id, listed_in(row), keys), keys
