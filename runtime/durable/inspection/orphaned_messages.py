"""Lists and drops *orphaned* messages: those in the store whose sender runs on no node.

Its state may not load, no member may have its class, or it was spawned and has ended. One member answers for the whole
cluster. It reads the rows that have work left and that no member's outbox holds, and claims one only to change it.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Collection
from typing import TYPE_CHECKING, Any

from ringcast.errors import CodecError, ConfigError, StoreError

from ....actors.ref import display, is_spawned
from ...activation.placement.traits import traits_of
from ...stores import Claim, Write
from ..access import scan
from ..outbox.crash_counts import crash_count_key
from ..outbox.message import MESSAGE_PREFIX, OutboxMessage, message_key
from ..reminders.reminder_pages import ReminderPages
from ..rows.reminder_table import Reminder
from ..rows.row_format import pages_of, split_head
from ..rows.row_items import AFTER_PARKED, AT_ONCE, OUTBOX, RUNS, RowItems
from ..rows.row_names import actor_of_row

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..access.node_store import NodeStore

TIMEOUT = 1.5
"""Seconds for the search; less than the command's default timeout."""

PATIENCE = 4
"""A patient search waits this many times as long, for each of its steps."""

ROWS, READS = 500, 8
"""The rows in one query, and the senders that are read at a time."""


class OrphanedMessages:
    """One request of an operator.

    Attributes:
        found: The messages by their senders' rows, oldest first.
        errors: What could not be done.
    """

    def __init__(self, host: Host, store: NodeStore, inactive: Callable[[list[str]], Awaitable[list[str]]]) -> None:
        """`inactive` returns those of some rows whose messages no member holds."""
        self.found: dict[str, list[OutboxMessage]] = {}
        self.errors: list[str] = []
        self._host = host
        self._store = store
        self._inactive = inactive

    async def search(self, *, is_patient: bool = False) -> None:
        """Fill `found`. Each failed run adds a row to read, so a patient search gives up only if it stands still."""
        seconds = TIMEOUT * PATIENCE if is_patient else TIMEOUT

        def on_progress() -> None:
            if is_patient and not timeout.expired():
                timeout.reschedule(self._host.loop.time() + seconds)

        try:
            async with asyncio.timeout(seconds) as timeout:
                await self._search(on_progress)
        except (StoreError, ConfigError, CodecError, TimeoutError) as error:
            why = str(error) or f"it took more than {seconds} s"
            self.errors.append(f"the search of the store for messages of inactive senders is incomplete: {why}")

    async def _search(self, on_progress: Callable[[], None]) -> None:
        async for page in scan.due_rows(await self._store.opened(), AT_ONCE + 1, AFTER_PARKED, ROWS):
            rows = [row for _, row in page if (actor := actor_of_row(row)) and traits_of(actor[0]).is_inspectable]
            rows = await self._inactive(rows)
            on_progress()
            for start in range(0, len(rows), READS):
                some = rows[start : start + READS]
                read = dict(zip(some, await asyncio.gather(*map(self._messages, some)), strict=True))
                with_messages = [row for row in some if read[row]]
                self.found |= {row: read[row] for row in await self._inactive(with_messages)}
                on_progress()

    async def _messages(self, row: str) -> list[OutboxMessage]:
        found: list[OutboxMessage] = []
        async for page in scan.items(self._store, row, MESSAGE_PREFIX):
            found += (OutboxMessage.from_item(item, self._store.codec)._replace(packed=b"") for item in page)
        return found

    def described(self) -> list[dict[str, Any]]:
        """Describe the messages as `Outbox.describe_stuck` does, but all of them: none is on its way."""
        described: list[dict[str, Any]] = []
        for row, messages in self.found.items():
            name, key = _sender(row)
            why = "its sender is not active; if that lasts, the log says why it does not start"
            if is_spawned(key):
                why = "its sender has ended; spawn it again under the same name"
            elif not self._is_hosted(row):
                why = "no member hosts the class of its sender, which may belong to another cluster on this store"
            fields = {"actor": display(name, key), "tries": 0, "waiting": 1, "is_stranded": True}
            described += (sent.describe() | fields | {"error": sent.error or why} for sent in messages)
        return described

    def _is_hosted(self, row: str) -> bool:
        name = _sender(row)[0]
        return any(name in member.hosts for member in self._host.members.values())

    async def resolve(self, ids: Collection[str] | None, *, is_retry: bool) -> list[str]:
        """Drop messages like `Outbox.resolve`, and return their ids. Those of unknown classes only go by their ids."""
        done: list[str] = []
        for row, messages in self.found.items():
            if ids is None:
                chosen = [sent for sent in messages if sent.error is not None] if self._is_hosted(row) else []
            else:
                chosen = [sent for sent in messages if sent.id in ids]
            if chosen and is_retry:
                self.errors.append(f"{display(*_sender(row))} is not active, so its messages cannot be delivered")
            elif chosen:
                try:
                    done += await self._drop(row, chosen)
                except (StoreError, CodecError) as error:
                    self.errors.append(f"{display(*_sender(row))}: {error}; try again")
        return done

    async def _drop(self, row: str, chosen: list[OutboxMessage]) -> list[str]:
        """Delete messages, and leave the state's bytes and schema as they are."""
        view = self._host.view
        assert view is not None, "a view has named this node as the one that answers"
        claimed = await self._store.item_store().claim(Claim(row, view.lineage, view.number, self._host.node_id))
        if claimed is None:
            self.errors.append(f"{display(*_sender(row))} was claimed under a newer view; try again")
            return []
        payload, head = split_head(claimed.payload)
        items = RowItems(self._store, row, head)
        if (extent := items.committed.get(OUTBOX)) is None:
            return []
        keys = {message_key(extent.prefix, sent.number): sent for sent in chosen}
        present = [keys[key] for key in await self._store.find_items(row, list(keys))]
        items.resize(OUTBOX, extent._replace(end=extent.end - len(present)))
        changes = tuple(
            (key, None)
            for sent in present
            for key in (message_key(extent.prefix, sent.number), crash_count_key(sent.number))
        )
        due = AT_ONCE if items.has_work or RUNS in items.extents else await self._due(row, payload)
        write = Write(row, claimed.ver, os.urandom(16), claimed.schema, items.payload(payload), due, items=changes)
        await self._store.write(write)
        return [sent.id for sent in present]

    async def _due(self, row: str, payload: bytes | None) -> float | None:
        """Return the time of a row's earliest reminder, as `Reminders.add_to` would store it."""
        if payload is None or is_spawned(_sender(row)[1]):
            return None
        codec = self._store.codec
        with contextlib.suppress(CodecError, TypeError, ValueError):
            reminders = codec.unpack_stored(payload, for_migration=True)[2]
            if (paged := pages_of(payload)) is not None:
                async for _, page in ReminderPages(paged[1]).stored(self._store.item_store(), row):
                    reminders += codec.unpack_stored(page, for_migration=True)
            return min((Reminder.from_parts(parts).due for parts in reminders), default=None)
        return AT_ONCE  # code that can read the row will find out


def _sender(row: str) -> tuple[str, Any]:
    actor = actor_of_row(row)
    assert actor is not None, "the search has left out other rows"
    return actor
