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
from collections.abc import AsyncGenerator, Mapping
from typing import TYPE_CHECKING, Any, cast

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, CodecError, ConfigError, StoreError

from ...actors.ref import display, is_spawned
from ...discovery.partitions.groups import BUILT_IN
from ..codec.extensions import Code
from ..codec.records import content_of
from ..stores import Claimed, Write
from .reminder_pages import ReminderPages
from .reminder_table import Reminder
from .row_format import pages_of

if TYPE_CHECKING:
    from ..activation.host import Host
    from ..activation.kinds import Kind
    from .durable_cell import DurableCell
    from .node_store import NodeStore

STOP_WAIT = 1.5
"""Seconds that a deletion waits for the actor to stop; less than the command's default timeout."""

POLL_INTERVAL = 0.01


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
            if cell is None or (row := cell.stored_row()) is None:
                row = await self._claim()
            pages = await self._pages(row)
        if row.payload is None:
            return {"stored": False}
        try:
            _, state, reminders = self._store.codec.unpack_stored(row.payload, for_migration=True)
            for page in pages.values():
                reminders += self._store.codec.unpack_stored(page, for_migration=True)
            described = [_describe(Reminder.from_parts(parts)) for parts in reminders]
            content = json.dumps(_plain({"state": state, "reminders": described}))
        except (CodecError, TypeError, ValueError, RecursionError) as error:
            raise self._refusal(f"its row of {len(row.payload)} bytes cannot be shown: {error}") from error
        return {"stored": True, "schema": row.schema, "bytes": len(row.payload), "content": content}

    async def delete(self) -> dict[str, Any]:
        """Stop the actor, then delete its state and reminders. Waiting calls go to a new activation."""
        async with self._held() as cell:
            if cell is not None:
                cell.retire("stopped")
                end = monotonic() + STOP_WAIT
                while cell.actor is not None:
                    if monotonic() > end:
                        raise self._refusal("the actor is still busy, and nothing was deleted; try again")
                    await asyncio.sleep(POLL_INTERVAL)
            row = await self._claim()
            if row.payload is not None:
                items = tuple((key, None) for key in await self._pages(row))
                await self._store.write(Write(self._row, row.ver, os.urandom(16), row.schema, None, items=items))
        return {"deleted": row.payload is not None}

    async def _pages(self, row: Claimed) -> dict[str, bytes]:
        """Return the row's pages of reminders, by key."""
        if (paged := pages_of(row.payload)) is None:
            return {}
        return {key: page async for key, page in ReminderPages(paged[1]).stored(self._store.item_store(), self._row)}

    @contextlib.asynccontextmanager
    async def _held(self) -> AsyncGenerator[DurableCell | None]:
        """Keep activations from claiming the row, which a claim made here would fence. Yield the actor's cell."""
        held = self._store.held_rows
        while True:
            cell = cast("DurableCell | None", self._kind.cells.get(self._key))
            if self._row not in held and (cell is None or not cell.is_claiming):
                break
            await asyncio.sleep(POLL_INTERVAL)
        held[self._row] = asyncio.Event()
        try:
            yield cell
        finally:
            held.pop(self._row).set()

    async def _claim(self) -> Claimed:
        host, view = self._host, self._host.kinds.view
        is_owner = host.kinds.owner_or_none(self._kind, self._key) == host.node_id
        may_claim = is_owner and monotonic() < host.gate.until_monotonic
        actor = self._kind.actor
        claimed = await self._store.claim(actor, self._row, view.lineage, view.number) if view and may_claim else None
        if claimed is None:
            raise self._refusal("the node does not own it at the moment; try again")
        return claimed

    def _refusal(self, why: str) -> StoreError:
        return StoreError(f"{self.name} on node {self._host.node_id}: {why}", certainty=NOT_SENT)


def _describe(reminder: Reminder) -> dict[str, Any]:
    described = {"name": reminder.name, "due": reminder.due, "method": reminder.method, "args": reminder.args}
    if reminder.cron is not None:
        return described | {"cron": reminder.cron[0], "tz": reminder.cron[1]}
    return described | {"every": reminder.every}


def _plain(value: object) -> Any:
    """Convert a value for display as JSON: records become objects, and what JSON lacks becomes text."""
    record = content_of(type(value))
    if isinstance(value, enum.Enum):
        return value.name
    if value is None or isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if record is not None and record[0] in (Code.DATACLASS, Code.MODEL, Code.STRUCT):
        return _plain(record[1](value))
    if isinstance(value, Mapping):
        fields = cast("Mapping[object, Any]", value)
        if "__dict__" in fields and "__pydantic_fields_set__" in fields:
            fields = fields["__dict__"] | (fields.get("__pydantic_extra__") or {})
        shown = {str(key): _plain(item) for key, item in fields.items()}
        return shown if len(shown) == len(fields) else _plain(list(fields.items()))
    if isinstance(value, list | tuple | set | frozenset | deque):
        return [_plain(item) for item in cast("list[object]", value)]
    return str(value)
