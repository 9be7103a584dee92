"""A member's copy of the entries of one name, and what each of its readers has yet to take. No I/O."""

from collections.abc import Callable

from .messages import Changes


class RosterReader:
    """One subscriber's place in a roster.

    Attributes:
        wake: Called when there may be something to take.
        last_taken: For each entry that has changed since the reader's last `take`, the value that it still has, or
            None if it has never seen the entry. The whole attribute is None before its first `take`.
    """

    def __init__(self, wake: Callable[[], None]) -> None:
        self.wake = wake
        self.last_taken: Changes | None = None

    @property
    def has_news(self) -> bool:
        """Whether the reader has something to take. The first time it has, even if nobody is present."""
        return self.last_taken is None or bool(self.last_taken)

    def note_changes(self, old: Changes, new: Changes) -> None:
        """Note that some entries have changed from their `old` values to their `new` ones."""
        last_taken = self.last_taken
        if last_taken is None:  # It will take all entries as they are then.
            return
        if not last_taken:  # This is the usual case, and much faster than the loop.
            last_taken.update(old)
            return
        for id, packed in new.items():
            # A change that was undone is forgotten, so entries that come and go cost a stalled reader nothing.
            if last_taken.setdefault(id, old[id]) == packed:
                del last_taken[id]


class PresenceRoster:
    """The entries of one name, which all readers on a node share.

    Attributes:
        number: The number of the request to watch the name. Notices for an earlier request are ignored.
        entries: The encoded values by id.
        is_loaded: Whether the owner has sent the entries.
    """

    def __init__(self, number: int) -> None:
        self.number = number
        self.entries: dict[str, bytes] = {}
        self.is_loaded = False
        self.readers: dict[RosterReader, None] = {}

    def replace(self, entries: Changes) -> None:
        """Take all entries from the owner. Readers learn only how they differ from the previous ones."""
        self.is_loaded = True
        everyone_removed: Changes = dict.fromkeys(self.entries)
        self.apply(everyone_removed | entries)

    def apply(self, changes: Changes) -> None:
        """Set and remove entries, and wake the readers."""
        new = {id: packed for id, packed in changes.items() if packed != self.entries.get(id)}
        old = {id: self.entries.get(id) for id in new}
        for id, packed in new.items():
            if packed is None:
                del self.entries[id]
            else:
                self.entries[id] = packed
        for reader in self.readers:
            reader.note_changes(old, new)
            reader.wake()

    def take(self, reader: RosterReader) -> Changes:
        """Return what has changed since the reader's last call, or all entries on its first."""
        ids = self.entries if reader.last_taken is None else reader.last_taken
        reader.last_taken = {}
        return {id: self.entries.get(id) for id in ids}
