"""The state machine of a member towards one owner of presences: its own entries, and the names it watches. No I/O.

Only one batch of requests is on its way at a time. Until the owner acknowledges it, the member merely notes which
entries and watches have changed. So at most one change waits for each entry, however long the owner is unreachable.
"""

import enum
from collections.abc import Callable
from typing import Any

from ..roll_call import Entry, MemberState
from .messages import ALL, CHANGE, UNWATCH, VERDICTS, WATCH, Changes
from .roster import PresenceRoster, RosterReader


class EntryPhase(enum.Enum):
    """Where an entry is in its life."""

    APPLYING = "applying"
    """Its `enter` waits for the owner, which may refuse it."""
    PRESENT = "present"
    """Its block is running, so it can no longer be refused."""
    ENDED = "ended"
    """It was refused, or its block has ended."""


class LocalEntry:
    """An entry of this member.

    Attributes:
        packed: Its encoded value.
        on_verdict: Called when the owner has admitted or refused it.
        was_sent: Whether an owner may know of it, and so has to be told when it ends.
    """

    def __init__(self, name: str, id: str, packed: bytes, on_verdict: Callable[[], None]) -> None:
        self.name = name
        self.id = id
        self.packed = packed
        self.on_verdict = on_verdict
        self.phase = EntryPhase.APPLYING
        self.was_sent = False


class PresenceState(MemberState):
    """A member's side of one shard of names.

    Attributes:
        own: This member's entries in each name, by id.
        rosters: The copies of the names that it watches.
        names: The names in which it has entries or readers.
    """

    def __init__(self) -> None:
        super().__init__()
        self.own: dict[str, dict[str, LocalEntry]] = {}
        self.rosters: dict[str, PresenceRoster] = {}
        self.names: set[str] = set()
        self._changed_entries: dict[LocalEntry, None] = {}
        self._changed_watches: dict[str, None] = {}
        self._sent_watches: set[str] = set()
        """The names that an owner may believe to be watched."""
        self._entries_in_batch = 0
        self._last_watch_number = 0

    @property
    def is_in_use(self) -> bool:
        """Whether this member has entries or readers."""
        return bool(self.names)

    @property
    def unsent(self) -> int:
        """The number of changes to entries that the owner has not acknowledged."""
        return len(self._changed_entries) + self._entries_in_batch

    # ---- entries ---------------------------------------------------------------------------------

    def add(self, entry: LocalEntry) -> None:
        """Apply for a new entry."""
        self.own.setdefault(entry.name, {})[entry.id] = entry
        self.names.add(entry.name)
        self._note_change(entry)

    def set_value(self, entry: LocalEntry, packed: bytes) -> None:
        """Change an entry's value, unless it has ended: a late timer must not bring it back."""
        if entry.phase is not EntryPhase.ENDED and packed != entry.packed:
            entry.packed = packed
            self._note_change(entry)

    def remove(self, entry: LocalEntry) -> None:
        """End an entry, unless it has ended already."""
        if entry.phase is EntryPhase.ENDED:
            return
        entry.phase = EntryPhase.ENDED
        del self.own[entry.name][entry.id]
        if not self.own[entry.name]:
            del self.own[entry.name]
        self._forget_if_unused(entry.name)
        if entry.was_sent:
            self._note_change(entry)
        else:  # No owner knows of it, so it is enough to withdraw the unsent application.
            del self._changed_entries[entry]

    def _note_change(self, entry: LocalEntry) -> None:
        self._changed_entries[entry] = None
        self._send_batch()

    def _take_verdict(self, entry: LocalEntry, is_admitted: bool) -> None:
        """Apply the owner's answer to an entry's application."""
        if entry.phase is EntryPhase.APPLYING:
            if is_admitted:
                entry.phase = EntryPhase.PRESENT
            else:
                self.remove(entry)
            entry.on_verdict()
        elif not is_admitted:
            # Its `enter` has stopped waiting, and its block is running. It is sent again, and not as an applicant.
            self._note_change(entry)

    # ---- readers ---------------------------------------------------------------------------------

    def watch(self, name: str, reader: RosterReader) -> PresenceRoster:
        """Add a reader to a name's roster, and return that. For the first reader, ask the owner for the entries."""
        if name not in self.rosters:
            self._last_watch_number += 1
            self.rosters[name] = PresenceRoster(self._last_watch_number)
            self.names.add(name)
            self._changed_watches[name] = None
            self._send_batch()
        self.rosters[name].readers[reader] = None
        return self.rosters[name]

    def unwatch(self, name: str, reader: RosterReader) -> None:
        """Undo `watch`."""
        del self.rosters[name].readers[reader]
        if self.rosters[name].readers:
            return
        del self.rosters[name]
        self._forget_if_unused(name)
        if name in self._sent_watches:
            self._changed_watches[name] = None
            self._send_batch()
        else:  # No owner knows of the watch, so it is enough to withdraw the unsent request.
            del self._changed_watches[name]

    def _forget_if_unused(self, name: str) -> None:
        if name not in self.own and name not in self.rosters:
            self.names.remove(name)

    # ---- the owner -------------------------------------------------------------------------------

    def receive(self, packet: list[Any], now: float) -> bool:
        """Apply an owner's packet, and send the next batch if it acknowledges the last one."""
        is_from_owner = super().receive(packet, now)
        self._send_batch()
        return is_from_owner

    def _send_batch(self) -> None:
        """Turn the noted changes into requests, unless earlier requests are still unacknowledged."""
        if self.channel.unacknowledged:
            return
        entries_by_name: dict[str, list[LocalEntry]] = {}
        for entry in self._changed_entries:
            entries_by_name.setdefault(entry.name, []).append(entry)
        for name, entries in entries_by_name.items():
            self._request(_change_request(name, entries))
        for name in self._changed_watches:
            self._request(self._watch_request(name))
        self._entries_in_batch = len(self._changed_entries)
        self._changed_entries = {}
        self._changed_watches = {}

    def _watch_request(self, name: str) -> Entry:
        """Return the request that says whether this member watches a name now, and note that the owner may have it."""
        roster = self.rosters.get(name)
        if roster is None:
            self._sent_watches.remove(name)
            return [UNWATCH, name]
        self._sent_watches.add(name)
        return [WATCH, name, roster.number]

    def _report(self, now: float) -> Any:
        """Answer a roll call with requests that recreate this member's entries and watches.

        The noted changes are still sent afterwards, because this answer may be to a repeated roll call that the owner
        no longer waits for. Applying them twice does no harm.
        """
        changes = [_change_request(name, list(entries.values())) for name, entries in self.own.items()]
        watches = [self._watch_request(name) for name in self.rosters]
        return changes + watches

    def _apply(self, notice: Entry, now: float) -> None:
        """Apply an owner's notice: verdicts on this member's new entries, or the entries or changes of a watched name.

        The last two carry the number of the `WATCH` request that they answer.
        """
        word, name, *values = notice
        if word == VERDICTS:
            for id, is_admitted in values[0].items():
                entry = self.own.get(name, {}).get(id)
                if entry is not None:
                    self._take_verdict(entry, is_admitted)
            return

        number, changes = values
        roster = self.rosters.get(name)
        if roster is None or roster.number != number:  # The readers that it was meant for have left.
            return
        if word == ALL:
            roster.replace(changes)
        else:
            roster.apply(changes)


def _change_request(name: str, entries: list[LocalEntry]) -> Entry:
    """Return the request with the current state of some entries of a name, and note that the owner may know them."""
    changes: Changes = {}
    for entry in entries:
        changes[entry.id] = None if entry.phase is EntryPhase.ENDED else entry.packed
        entry.was_sent = True
    applicants = [entry.id for entry in entries if entry.phase is EntryPhase.APPLYING]
    return [CHANGE, name, changes, applicants]
