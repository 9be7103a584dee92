"""The watches in a row, in a form that grows by one watch without being copied. No I/O.

A row is never modified, and an actor may watch very many others. So a long list of watches is a `WatchLog`: an earlier
list, which it shares with the row's earlier version, and the changes since. The actor's node sends only those changes
to the leader, and the leader to its followers. Wherever that fails, the whole list is sent instead.

The actor's node also sends the whole list once there have been as many changes as it had watches. That keeps each
member's log in proportion to the watches, at a constant cost for each change.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, NamedTuple

StoredWatch = tuple[str, Any, str | None]
"""The class name and key of a watched actor, and its last known node if it was spawned."""


class WatchChange(NamedTuple):
    """A watch that has begun, or else has ended. The first fields are those of `StoredWatch`."""

    type_name: str
    key: Any
    node: str | None
    has_begun: bool


WatchChanges = tuple[WatchChange, ...]


@dataclass(frozen=True, slots=True, eq=False, repr=False)
class WatchLog:
    """A list of watches, as the changes to an earlier one. It equals only itself, so that comparing is cheap."""

    earlier: StoredWatches
    changes: WatchChanges

    def __iter__(self) -> Iterator[StoredWatch]:
        """Yield the watches that have not ended."""
        steps: list[WatchChanges] = []
        watches: StoredWatches = self
        while isinstance(watches, WatchLog):
            steps.append(watches.changes)
            watches = watches.earlier
        nodes = {(type_name, key): node for type_name, key, node in watches}
        for changes in reversed(steps):
            for type_name, key, node, has_begun in changes:
                if has_begun:
                    nodes[type_name, key] = node
                else:
                    nodes.pop((type_name, key), None)
        return ((type_name, key, node) for (type_name, key), node in nodes.items())


StoredWatches = tuple[StoredWatch, ...] | WatchLog


def with_changes(watches: StoredWatches, changes: WatchChanges) -> StoredWatches:
    """Return a list of watches after some changes."""
    return WatchLog(watches, changes) if changes else watches


def changes_between(earlier: StoredWatches, later: StoredWatches) -> WatchChanges | None:
    """Return the changes by which a log was made from the very object `earlier`; None if `later` is no such log."""
    if not isinstance(later, WatchLog):
        return None
    steps: list[WatchChanges] = []
    while later is not earlier:
        if not isinstance(later, WatchLog):
            return None
        steps.append(later.changes)
        later = later.earlier
    return tuple(change for changes in reversed(steps) for change in changes)


def changes_to_wire(changes: WatchChanges) -> list[Any]:
    """Encode changes as plain values."""
    return [[*change] for change in changes]


def changes_from_wire(parts: Sequence[Any]) -> WatchChanges:
    """Decode changes from plain values."""
    return tuple(WatchChange(*change) for change in parts)
