"""Keeps an actor's reminders in items of its row once they are many, so that a save writes only those that changed.

Each item is a *page*, an array of up to `PAGE_SIZE` reminders. New reminders go to the last page, and an empty page is
deleted. The row names the pages' key prefix and the number of reminders; see `row_format`.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Callable
from typing import TYPE_CHECKING

from ringcast.errors import NOT_SENT, StoreError

from ..rows.reminder_table import Reminder, ReminderTable, array_of

if TYPE_CHECKING:
    from ...codec.codec import Codec
    from ...stores import ItemStore
    from ..turn.row_claim import ItemChanges

IN_ROW_MAX = 1000
"""The most reminders that stay in the row. Paged reminders return to it at half this number."""

PAGE_SIZE = 64
PAGES_PER_READ = 64


class ReminderPages:
    """The stored pages of one actor. A write is planned first, and `commit` records that it succeeded."""

    def __init__(self, prefix: str | None = None) -> None:
        """Start without pages. A new prefix is random, so that pages of a row that was deleted by hand are not read."""
        self.prefix = prefix or f"reminders:{os.urandom(6).hex()}:"
        self._pages: dict[int, dict[str, bytes]] = {}
        self._page_of: dict[str, int] = {}
        self._last = 0
        self._planned: dict[int, dict[str, bytes]] = {}

    @property
    def is_empty(self) -> bool:
        """Whether no page is stored."""
        return not self._pages

    def plan(self, table: ReminderTable, pack: Callable[[object], bytes]) -> ItemChanges:
        """Return the item changes that make the pages hold the table."""
        changes = table.changes(pack)
        planned = self._planned = {}
        for name, encoded in (table.encodings if self.is_empty else changes).items():
            if (number := self._page_of.get(name)) is None:
                if len(planned.get(self._last, self._pages.get(self._last, ()))) >= PAGE_SIZE:
                    self._last += 1
                number = self._last
            if number not in planned:
                planned[number] = dict(self._pages.get(number, {}))
            if encoded is None:
                del planned[number][name]
            else:
                planned[number][name] = encoded
        return self._planned_items()

    def plan_removal(self) -> ItemChanges:
        """Return the item changes that delete all pages."""
        self._planned = {number: {} for number in self._pages}
        return self._planned_items()

    def _planned_items(self) -> ItemChanges:
        planned = self._planned.items()
        return tuple((f"{self.prefix}{n:012x}", array_of(page.values()) if page else None) for n, page in planned)

    def commit(self) -> None:
        """Record that the last plan was written."""
        planned = self._planned
        self._planned = {}
        for number, page in planned.items():
            before = self._pages.pop(number, {})
            for name in before.keys() - page.keys():
                del self._page_of[name]
            if page:
                self._pages[number] = page
                self._page_of.update(dict.fromkeys(page, number))

    async def stored(self, store: ItemStore, row: str) -> AsyncIterator[tuple[str, bytes]]:
        """Yield the key and the content of each page in the store."""
        after = self.prefix
        while True:
            found = [item for item in await store.items(row, after, PAGES_PER_READ) if item[0].startswith(self.prefix)]
            for item in found:
                yield item
            if len(found) < PAGES_PER_READ:
                return
            after = found[-1][0]

    async def load(self, store: ItemStore, row: str, count: int, codec: Codec) -> ReminderTable:
        """Read all `count` reminders, and decode one page per loop iteration. Errors are as in `RowFormat.unpack`."""
        table = ReminderTable()
        async for key, page in self.stored(store, row):
            for reminder in map(Reminder.from_parts, codec.unpack_stored(page, spare=lambda page: page)):
                table[reminder.name] = reminder
            self._last = int(key.removeprefix(self.prefix), 16)
            self._planned[self._last] = {name: table.encodings[name] for name in table.changes(codec.pack)}
            self.commit()
            table.commit()
            await asyncio.sleep(0)
        if len(table) != count:
            raise StoreError(
                f"row {row} has {count} reminders, but its items hold {len(table)}. Unless another activation was "
                "changing them, restore the items. The row may be the only copy of its state, "
                "so run `ringcast store backup` before you delete it with `ringcast state delete`",
                certainty=NOT_SENT,
            )
        return table
