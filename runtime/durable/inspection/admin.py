"""Shows the stored state of one keyed actor, for `ringcast state show`. It never starts the actor."""

import json
from collections.abc import Callable
from dataclasses import dataclass, field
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
from ..workflows.history.records import StoredRun

SHOWN = 10
"""How many items of each collection, unsent messages and runs are shown."""

SHOWN_BYTES = 4096
"""For a larger item, only its size is shown."""


@dataclass(slots=True)
class _SavedRow:
    """The parts of a stored row. The application's values in them are still encoded.

    Attributes:
        schema: The schema of the state.
        payload_bytes: The size of the payload, including its head.
        state: The payload without its head, or None if there is no state.
        reminder_pages: The pages of reminders, by key.
        extents: The extents, by name.
        samples: Up to `SHOWN` items of each extent, by its name.
        runs: The actor's runs.
    """

    schema: int
    payload_bytes: int
    state: bytes | None
    reminder_pages: dict[str, bytes]
    extents: dict[str, Extent] = field(default_factory=dict[str, Extent])
    samples: dict[str, list[Item]] = field(default_factory=dict[str, list[Item]])
    runs: list[StoredRun] = field(default_factory=list[StoredRun])


class ShownActor(StoredActor):
    """An operator's view of one row."""

    async def show(self) -> dict[str, Any]:
        """Describe the last save. ``content`` is JSON text, since it may be nested too deeply for a control message."""
        saved = await self._read_saved_row()
        if saved.state is None and not saved.extents:
            return {"stored": False}
        try:
            content = json.dumps(plain(self._describe_row(saved)))
        except (CodecError, TypeError, ValueError, RecursionError) as error:
            raise self._refusal(f"its row of {saved.payload_bytes} bytes cannot be shown: {error}") from error
        return {"stored": True, "schema": saved.schema, "bytes": len(saved.state or b""), "content": content}

    async def _read_saved_row(self) -> _SavedRow:
        async with self._held() as cell:
            # A claim would fence an active actor, so use that actor's copy of the row if it has one.
            if cell and (row := cell.saved_row()):
                row_name = cell.row.name
            else:
                row_name, row = await self._claim()

            state, head = split_head(row.payload)
            reminder_pages = await self._pages(row_name, state)
            saved = _SavedRow(row.schema, len(row.payload or b""), state, reminder_pages)
            if head is not None:
                items = RowItems(self._store, row_name, head)
                saved.extents = items.committed
                for name, extent in saved.extents.items():
                    saved.samples[name] = await _read_sample(items, extent)
                saved.runs = await stored_runs(items)
            return saved

    def _describe_row(self, saved: _SavedRow) -> dict[str, Any]:
        state = None
        stored_reminders: list[Any] = []
        if saved.state is not None:
            _, state, stored_reminders = self._decoded(saved.state)
        for page in saved.reminder_pages.values():
            stored_reminders += self._decoded(page)
        reminders = [_describe_reminder(Reminder.from_parts(parts)) for parts in stored_reminders]
        description: dict[str, Any] = {"state": state, "reminders": reminders}

        collections = [
            self._describe_collection(name, extent, saved.samples[name])
            for name, extent in saved.extents.items()
            if name not in RESERVED
        ]
        if collections:
            description["collections"] = collections
        if OUTBOX in saved.extents:
            messages = [self._describe_message(item) for item in saved.samples[OUTBOX]]
            description["unsent"] = {"count": saved.extents[OUTBOX].size, "first": messages}
        if saved.runs:
            first_runs = saved.runs[:SHOWN]
            runs = [describe(run.id, run.header, run.records.values(), None, run.metadata) for run in first_runs]
            description["runs"] = {"count": len(saved.runs), "first": runs}
        return description

    def _describe_collection(self, name: str, extent: Extent, sample: list[Item]) -> dict[str, Any]:
        select = _list_value if extent.is_list else _dict_entry
        return {
            "name": name,
            "kind": "list" if extent.is_list else "dict",
            "count": extent.size,
            "items": [self._preview(packed, select) for _, packed in sample],
        }

    def _describe_message(self, item: Item) -> dict[str, Any]:
        message = OutboxMessage.from_item(item, self._store.codec)
        return message.describe() | {"args": self._preview(message.packed, _arguments)}

    def _preview(self, packed: bytes, select: Callable[[Any], object]) -> object:
        """Decode a value and `select` what to show of it. Return a placeholder if it is large or cannot be decoded."""
        if len(packed) > SHOWN_BYTES:
            return f"({len(packed)} bytes)"
        try:
            return select(self._decoded(packed))
        except (CodecError, TypeError, ValueError) as error:
            return f"({len(packed)} bytes that do not load: {error})"


async def _read_sample(items: RowItems, extent: Extent) -> list[Item]:
    """Return the newest items of a list, or the first items of any other extent."""
    after = extent.prefix
    if extent.is_list:
        first_shown = max(extent.end - SHOWN, extent.first)
        after = extent.key(first_shown - 1)

    sample: list[Item] = []
    async for item in items.between(after, extent.bound, extent.largest, SHOWN):
        sample.append(item)
        if len(sample) == SHOWN:
            break
    return sample


def _list_value(parts: list[Any]) -> object:
    _schema, value, *_ = parts
    return value


def _dict_entry(parts: list[Any]) -> object:
    _schema, value, key, *_ = parts
    return [key, value]


def _arguments(parts: list[Any]) -> object:
    """Return a message's positional arguments, followed by the dict of its keyword arguments if it has any."""
    args = list(parts[0])
    kwargs = parts[1] if len(parts) > 1 else None
    if kwargs:
        args.append(kwargs)
    return args


def _describe_reminder(reminder: Reminder) -> dict[str, Any]:
    description = {"name": reminder.name, "due": reminder.due, "method": reminder.method, "args": reminder.args}
    if reminder.cron is not None:
        return description | {"cron": reminder.cron.pattern, "tz": reminder.cron.zone}
    return description | {"every": reminder.every}
