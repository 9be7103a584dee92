"""The state machine of the owner of some presences: it collects the entries, and sends them to the watchers. No I/O.

Rejected: a replicated set on every node, as in Phoenix's Tracker, which needs its own heartbeats and clocks. With an
owner, the cluster's view says who is gone. The cost is that changes pause while the owner moves.
"""

from typing import Any, NamedTuple

from ..roll_call import Entry, Rules
from .messages import ALL, CHANGE, ENTRIES_MAX, VERDICTS, WATCH, Changes


class ListedEntry(NamedTuple):
    """The owner's record of an entry: the id of its node, and its encoded value."""

    node: str
    packed: bytes


class UnsentNotices:
    """What the owner has yet to tell one member. It becomes notices only when a packet is sent, and merges until then.

    Attributes:
        changes: The changes of each watched name. None means that the member needs all entries of the name.
        verdicts: For each name, whether each of the member's applicants was admitted, by id.
    """

    def __init__(self) -> None:
        self.changes: dict[str, Changes | None] = {}
        self.verdicts: dict[str, dict[str, bool]] = {}

    def add_changes(self, name: str, changes: Changes) -> None:
        """Merge a name's changes into those that wait."""
        waiting = self.changes.setdefault(name, {})
        if waiting is None:  # All entries will be sent, as they are then.
            return
        waiting.update(changes)
        if len(waiting) > ENTRIES_MAX:  # Entries that come and go would pile up for a member that does not answer.
            self.changes[name] = None


class PresenceRules(Rules):
    """The owner of one shard of names.

    Attributes:
        entries: The entries of each name, by id.
        watchers: For each name, the number of each watching node's request.
    """

    def __init__(self, epoch: int) -> None:
        super().__init__(epoch)
        self.entries: dict[str, dict[str, ListedEntry]] = {}
        self.watchers: dict[str, dict[str, int]] = {}
        self._unsent: dict[str, UnsentNotices] = {}

    # ---- members come and go ---------------------------------------------------------------------

    def _join(self, node: str, report: Any, now: float) -> None:
        """Take a member's report, which has the form of a list of requests."""
        self._unsent[node] = UnsentNotices()
        for request in report:
            self._apply(node, request, now)

    def _open(self, now: float) -> None:
        """Do nothing: every member now gets a packet, and `packet_for` adds what has waited for the roll call."""

    def _drop(self, nodes: list[str], now: float) -> None:
        """Forget the watches of former members, and remove their entries."""
        for node in nodes:
            for name in list(self.watchers):
                self._unwatch(node, name)
            del self._unsent[node]
        for name, entries in list(self.entries.items()):
            removals: Changes = {id: None for id, entry in entries.items() if entry.node in nodes}
            for id in removals:
                del entries[id]
            self._spread(name, removals)

    # ---- requests --------------------------------------------------------------------------------

    def _apply(self, node: str, request: Entry, now: float) -> None:
        """Apply a member's request to change its entries in a name, to watch the name, or to stop watching it."""
        word, name, *values = request
        if word == CHANGE:
            changes, applicants = values
            self._change(node, name, changes, set(applicants))
        elif word == WATCH:
            self.watchers.setdefault(name, {})[node] = values[0]
            self._unsent_to(node).changes[name] = None  # A new watcher needs all entries.
        else:
            self._unwatch(node, name)

    def _change(self, node: str, name: str, changes: Changes, applicants: set[str]) -> None:
        """Set and remove a member's entries. Those of `applicants` are added only while the name has room."""
        entries = self.entries.setdefault(name, {})
        applied: Changes = {}
        for id, packed in changes.items():
            if id in applicants:
                is_admitted = id in entries or len(entries) < ENTRIES_MAX
                self._unsent_to(node).verdicts.setdefault(name, {})[id] = is_admitted
                if not is_admitted:
                    continue
            if packed is None:
                entries.pop(id, None)
            else:
                entries[id] = ListedEntry(node, packed)
            applied[id] = packed
        self._spread(name, applied)

    def _unwatch(self, node: str, name: str) -> None:
        watchers = self.watchers.get(name, {})
        watchers.pop(node, None)
        if not watchers:
            self.watchers.pop(name, None)
        self._unsent[node].changes.pop(name, None)

    # ---- notices ---------------------------------------------------------------------------------

    def _spread(self, name: str, changes: Changes) -> None:
        """Have a name's watchers told of changes that were just applied, and forget the name if it is empty now."""
        if not self.entries[name]:
            del self.entries[name]
        if changes:
            for node in self.watchers.get(name, ()):
                self._unsent_to(node).add_changes(name, changes)

    def _unsent_to(self, node: str) -> UnsentNotices:
        """Return what waits for a member, and have a packet sent to it unless the roll call is still in progress."""
        if self.is_open:
            self.notified[node] = None
        return self._unsent[node]

    def packet_for(self, node: str) -> list[Any]:
        """Turn all that waits for a member into notices, and return its packet."""
        unsent = self._unsent[node]
        self._unsent[node] = UnsentNotices()
        notices = self.channels[node].unacknowledged
        for name, changes in unsent.changes.items():
            number = self.watchers[name][node]
            if changes is None:
                everyone = {id: entry.packed for id, entry in self.entries.get(name, {}).items()}
                notices.append([ALL, name, number, everyone])
            else:
                notices.append([CHANGE, name, number, changes])
        # The verdicts come last, so that a member's readers already have an entry when its `enter` returns.
        for name, verdicts in unsent.verdicts.items():
            notices.append([VERDICTS, name, verdicts])
        return super().packet_for(node)
