"""Shows and deletes the stored state of one keyed actor, for `ringcast state`.

Both run on the actor's owner and never start the actor, so they also work on a row that does not load.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import json
import math
import os
from collections import deque
from collections.abc import AsyncGenerator, Callable, Collection, Mapping
from typing import TYPE_CHECKING, Any, cast

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, CodecError, ConfigError, StoreError

from ....actors.ref import display, is_spawned
from ....discovery.partitions.groups import BUILT_IN
from ...codec.extensions import Code
from ...codec.records import content_of
from ...stores import Claimed, Write
from ..outbox.outbox import Sent
from ..reminders.reminder_pages import ReminderPages
from ..rows.class_names import stored_name
from ..rows.reminder_table import Reminder
from ..rows.row_format import pages_of, split_head
from ..rows.row_items import AT_ONCE, OUTBOX, RESERVED, RUNS, Extent, Item, RowItems
from ..runs.description import describe
from ..runs.table import stored_runs

if TYPE_CHECKING:
    from ....discovery.member import View
    from ...activation.host import Host
    from ...activation.kinds import Kind
    from ..access.node_store import NodeStore
    from ..durable_cell import DurableCell

STOP_WAIT = 1.5
"""Seconds that a deletion waits for the actor to stop; less than the command's default timeout."""

POLL_INTERVAL = 0.01

SWEEP_SECONDS = 0.5
"""Seconds for which a deletion goes on to delete the items of collections."""

SHOWN, SHOWN_BYTES = 10, 4096
"""The items that are shown of each collection and of the outbox, and the size above which only that is shown."""


class StoredActor:
    """An operator's access to one row."""

    def __init__(self, host: Host, store: NodeStore, kind: Kind, key: Any) -> None:
        """Raise `ConfigError` unless `kind` is a durable class of the application."""
        if not kind.is_durable or kind.name.startswith(BUILT_IN):
            raise ConfigError(f"{kind.name} is not one of the application's durable classes on node {host.node_id}")
        if is_spawned(key):
            raise ConfigError(f"{display(kind.name, key)} is a spawned actor, not a keyed one")
        self._host, self._store, self._kind, self._key = host, store, kind, key
        self._row = store.row_of(kind.actor, key)
        self.name = display(kind.name, key)

    async def show(self) -> dict[str, Any]:
        """Describe the last save. ``content`` is JSON text, which may be nested deeper than a control message."""
        async with self._held() as cell:
            name, row = (cell.row.name, saved) if cell and (saved := cell.row.content()) else await self._claim()
            payload, head = split_head(row.payload)
            pages = await self._pages(name, payload)
            items = None if head is None else RowItems(self._store, name, head)
            extents = {} if items is None else items.committed
            listed = {one: await _listed(items, extent) for one, extent in extents.items() if items is not None}
            runs = [] if items is None else await stored_runs(items)
        if payload is None and not extents:
            return {"stored": False}
        codec = self._store.codec
        try:
            _, state, reminders = (None, None, list[Any]()) if payload is None else self._decoded(payload)
            for page in pages.values():
                reminders += self._decoded(page)
            shown = {"state": state, "reminders": [_describe(Reminder.from_parts(parts)) for parts in reminders]}
            if collections := [
                self._collection(one, extents[one], listed[one]) for one in extents if one not in RESERVED
            ]:
                shown["collections"] = collections
            if OUTBOX in extents:
                unsent = [self._message(Sent.from_item(item, codec)) for item in listed[OUTBOX]]
                shown["unsent"] = {"count": extents[OUTBOX].size, "first": unsent}
            if runs:
                first = [describe(run.id, run.head, run.records.values()) for run in runs[:SHOWN]]
                shown["runs"] = {"count": len(runs), "first": first}
            content = json.dumps(plain(shown))
        except (CodecError, TypeError, ValueError, RecursionError) as error:
            raise self._refusal(f"its row of {len(row.payload or b'')} bytes cannot be shown: {error}") from error
        return {"stored": True, "schema": row.schema, "bytes": len(payload or b""), "content": content}

    def _decoded(self, packed: bytes) -> Any:
        return self._store.codec.unpack_stored(packed, for_migration=True)

    def _sample(self, packed: bytes, part: Callable[[Any], object]) -> object:
        """Return a part of an item, or a text about it if it is large or does not load."""
        try:
            return part(self._decoded(packed)) if len(packed) <= SHOWN_BYTES else f"({len(packed)} bytes)"
        except (CodecError, TypeError, ValueError) as error:
            return f"({len(packed)} bytes that do not load: {error})"

    def _collection(self, name: str, extent: Extent, items: list[Item]) -> dict[str, Any]:
        if extent.is_list:
            last = [self._sample(value, lambda parts: parts[1]) for _, value in items]
            return {"name": name, "kind": "list", "count": extent.size, "items": last}
        first = [self._sample(value, lambda parts: [parts[2], parts[1]]) for _, value in items]
        return {"name": name, "kind": "dict", "count": extent.size, "items": first}

    def _message(self, sent: Sent) -> dict[str, Any]:
        return sent.describe() | {
            "args": self._sample(sent.packed, lambda parts: [*parts[0], *filter(None, parts[1:2])])
        }

    async def delete(self) -> dict[str, Any]:
        """Stop the actor, then delete all but its unsent messages. Waiting calls go to a new activation."""
        async with self._held() as cell:
            await self._stop(cell, "stopped")
            name, row = await self._claim()
            payload, head = split_head(row.payload)
            is_stored = payload is not None or RUNS in (RowItems(self._store, name, head).committed if head else ())
            if is_stored:
                pages = tuple((key, None) for key in await self._pages(name, payload))
                write = await self._without_entries(Write(name, row.ver, os.urandom(16), row.schema, None, items=pages))
                await self._delete(write, head, [RUNS], SWEEP_SECONDS)
        return {"deleted": is_stored}

    async def _stop(self, cell: DurableCell | None, reason: str) -> None:
        if cell is not None:
            cell.retire(reason)
            end = monotonic() + STOP_WAIT
            while cell.actor is not None:
                if monotonic() > end:
                    raise self._refusal("the actor is still busy, and nothing was deleted; try again")
                await asyncio.sleep(POLL_INTERVAL)

    async def _without_entries(self, write: Write) -> Write:
        """Add the removal of the actor's index entries to a write that deletes its state."""
        if self._store.entries_of(self._kind.actor) is None:
            return write
        from ..indexes.entries import without_entries

        return await without_entries(self._store.index_store(), stored_name(self._kind.actor), write)

    async def _delete(self, write: Write, head: bytes | None, reserved: Collection[str], seconds: float) -> Write:
        """Delete a row's state, its collections and some `reserved` extents, and return the last write.

        An activation finishes what outlasts `seconds`.
        """
        if head is None:
            await self._store.write(write)
            return write
        items, end = RowItems(self._store, write.id, head), monotonic() + seconds
        self._store.post.runs.pop((self._kind, self._key), None)
        for run in await stored_runs(items) if RUNS in reserved else ():
            self._store.parents.wake_soon(run.records, self.name)  # its ask waits for the row
        items.remove_collections()
        for name in sorted(reserved):
            items.remove(name)
        while True:
            await items.sweep()
            due, changes = AT_ONCE if items.has_work else None, (*write.items, *items.changes.items())
            await self._store.write(write._replace(payload=items.payload(None), due=due, items=changes))
            items.commit()
            if not items.has_garbage or monotonic() > end:
                return write
            write = write._replace(ver=write.ver + 1, op_id=write.op_id[:10] + os.urandom(6), items=(), entries=())

    async def _pages(self, row: str, payload: bytes | None) -> dict[str, bytes]:
        """Return the row's pages of reminders, by key."""
        if (paged := pages_of(payload)) is None:
            return {}
        return {key: page async for key, page in ReminderPages(paged[1]).stored(self._store.item_store(), row)}

    @contextlib.asynccontextmanager
    async def _held(self) -> AsyncGenerator[DurableCell | None]:
        """Keep activations from claiming the row, which a claim made here would fence. Yield the actor's cell."""
        held = self._store.held_rows
        while True:
            cell = cast("DurableCell | None", self._kind.cells.get(self._key))
            if self._row not in held and (cell is None or not cell.row.is_claiming):
                break
            await asyncio.sleep(POLL_INTERVAL)
        held[self._row] = asyncio.Event()
        try:
            yield cell
        finally:
            held.pop(self._row).set()
            if self._store.collector is not None:  # a claim may have made the row, or a deletion emptied it
                self._store.collector.note_row(self._row, self._kind, self._key)

    def _view_as_owner(self) -> View | None:
        host = self._host
        is_owner = host.kinds.owner_or_none(self._kind, self._key) == host.node_id
        return host.kinds.view if is_owner and host.gate.is_open else None

    async def _claim(self) -> tuple[str, Claimed]:
        if (view := self._view_as_owner()) is not None:
            row, claimed = await self._store.claim_actor(
                self._kind.actor, self._key, view.lineage, view.number, marks_row=False
            )
            if claimed is not None:
                return row, claimed
        raise self._refusal("the node does not own it at the moment; try again")

    def _refusal(self, why: str) -> StoreError:
        return StoreError(f"{self.name} on node {self._host.node_id}: {why}", certainty=NOT_SENT)


async def _listed(items: RowItems, extent: Extent) -> list[Item]:
    """Return the newest items of a list, and the first of anything else."""
    after = extent.key(max(extent.end - SHOWN, extent.first) - 1) if extent.is_list else extent.prefix
    found: list[Item] = []
    async for item in items.between(after, extent.bound, extent.largest, SHOWN):
        found.append(item)
        if len(found) == SHOWN:
            break
    return found


def _describe(reminder: Reminder) -> dict[str, Any]:
    described = {"name": reminder.name, "due": reminder.due, "method": reminder.method, "args": reminder.args}
    if reminder.cron is not None:
        return described | {"cron": reminder.cron[0], "tz": reminder.cron[1]}
    return described | {"every": reminder.every}


def plain(value: object) -> Any:
    """Convert a value for display as JSON: records become objects, and what JSON lacks becomes text."""
    record = content_of(type(value))
    if isinstance(value, enum.Enum):
        return value.name
    if value is None or isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if record is not None and record[0] in (Code.DATACLASS, Code.MODEL, Code.STRUCT):
        return plain(record[1](value))
    if isinstance(value, Mapping):
        fields = cast("Mapping[object, Any]", value)
        if "__dict__" in fields and "__pydantic_fields_set__" in fields:
            fields = fields["__dict__"] | (fields.get("__pydantic_extra__") or {})
        shown = {str(key): plain(item) for key, item in fields.items()}
        return shown if len(shown) == len(fields) else plain(list(fields.items()))
    if isinstance(value, list | tuple | set | frozenset | deque):
        return [plain(item) for item in cast("list[object]", value)]
    return str(value)
