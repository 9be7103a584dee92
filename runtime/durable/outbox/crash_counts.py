"""`CrashCounts`: stores how often a node has died while it tried a message, so that a poison message is given up.

A message may end the process that runs it, and no memory survives that. So a suspect try is counted *before* it is
made: the count plus one is saved, and is taken back when the call is answered. If the process dies, the count stays.

Each count is an item of the sender's row. Its key lies outside the range of the outbox's messages.
A count of 0 is not stored.
"""

from collections.abc import Collection, Container, Iterable

from ..rows.row_items import RowItems, decode, encode
from .message import message_key

_PREFIX = "!"
_AFTER_PREFIX = '"'
"""The next character, which sorts after every key that begins with `_PREFIX`."""

_PAGE_SIZE = 4
"""The items in one read. Counts are rare, and the store fills the rest of a page with other items of the row."""


def crash_count_key(number: int) -> str:
    """Return the key of the item that holds the crash count of the message with this number."""
    return message_key(_PREFIX, number)


class CrashCounts:
    """The crash counts of one outbox. Each table is keyed by the number of the message.

    Attributes:
        stored: The counts that are in the store.
        unsaved: The counts that the next write is to store. 0 deletes one.
        planned: The counts in the write that is under way.
    """

    __slots__ = ("planned", "stored", "unsaved")

    def __init__(self) -> None:
        self.stored: dict[int, int] = {}
        self.unsaved: dict[int, int] = {}
        self.planned: dict[int, int] = {}

    async def load(self, items: RowItems, largest_item: int, messages: Collection[int]) -> None:
        """Read the counts of a row.

        Args:
            items: The row's items.
            largest_item: The bytes of the outbox's largest item, which bounds the size of a read.
            messages: The numbers of the messages that the row holds.
        """
        async for key, value in items.between(_PREFIX, _AFTER_PREFIX, largest_item, _PAGE_SIZE):
            number = int(key.removeprefix(_PREFIX), 16)
            self.stored[number] = decode(value)
        # A count may have outlived its message; see `ringcast.legacy`.
        orphaned = self.stored.keys() - messages
        self.unsaved = dict.fromkeys(orphaned, 0)

    def has_count(self, number: int) -> bool:
        """Return whether a count of a message is stored, or is about to be changed."""
        return number in self.stored or number in self.unsaved

    def latest(self, number: int) -> int:
        """Return the count that a message will have after the next write."""
        return self.unsaved.get(number, self.stored.get(number, 0))

    def plan(self, items: RowItems, changed_messages: Iterable[int]) -> None:
        """Add the unsaved counts to the next write. A message that the same write changes or removes loses its own."""
        obsolete = filter(self.has_count, changed_messages)
        self.planned = self.unsaved | dict.fromkeys(obsolete, 0)
        for number, count in self.planned.items():
            items.changes[crash_count_key(number)] = encode(count) if count else None

    def commit(self, changed_messages: Container[int]) -> None:
        """Record that the planned counts were written, along with changes to the messages of these numbers."""
        for number, written in self.planned.items():
            wanted = 0 if number in changed_messages else self.latest(number)
            self.unsaved.pop(number, None)
            self.stored.pop(number, None)
            if written:
                self.stored[number] = written
            if wanted != written:  # It has changed during the write, and needs another.
                self.unsaved[number] = wanted
