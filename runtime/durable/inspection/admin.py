"""Shows the stored state of one keyed actor, for `ringcast state show`. It never starts the actor."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from ringcast.errors import CodecError

from ..outbox.message import OutboxMessage
from ..retention.stored_actor import StoredActor
from ..rows.json_forms import plain
from ..rows.reminder_table import Reminder
from ..rows.row_format import split_head
from ..rows.row_items import OUTBOX, RESERVED, Extent, Item, RowItems
from ..workflows.handles.description import describe
from ..workflows.history.reader import stored_runs

SHOWN, SHOWN_BYTES = 10, 4096
"""The items that are shown of each collection and of the outbox, and the size above which only that is shown."""


class ShownActor(StoredActor):
    """An operator's view of one row."""

    async def show(self) -> dict[str, Any]:
        """Describe the last save. ``content`` is JSON text, which may be nested deeper than a control message."""
        async with self._held() as cell:
            name, row = (cell.row.name, saved) if cell and (saved := cell.saved_row()) else await self._claim()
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
                unsent = [self._message(OutboxMessage.from_item(item, codec)) for item in listed[OUTBOX]]
                shown["unsent"] = {"count": extents[OUTBOX].size, "first": unsent}
            if runs:
                first = [describe(run.id, run.header, run.records.values(), None, run.metadata) for run in runs[:SHOWN]]
                shown["runs"] = {"count": len(runs), "first": first}
            content = json.dumps(plain(shown))
        except (CodecError, TypeError, ValueError, RecursionError) as error:
            raise self._refusal(f"its row of {len(row.payload or b'')} bytes cannot be shown: {error}") from error
        return {"stored": True, "schema": row.schema, "bytes": len(payload or b""), "content": content}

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

    def _message(self, sent: OutboxMessage) -> dict[str, Any]:
        return sent.describe() | {
            "args": self._sample(sent.packed, lambda parts: [*parts[0], *filter(None, parts[1:2])])
        }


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
