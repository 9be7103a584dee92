"""The actors that a spawned actor watches, and the form in which its row stores them; see `registry.watch_log`."""

from ..registry.watch_log import StoredWatches, WatchChange, WatchLog
from .actor_ids import ActorId

WHOLE_MAX = 100
"""The most watches that are written whole at each change."""


class WatchedActors:
    """The watches of one spawned actor.

    Attributes:
        nodes: For each watched actor, its last known node if it was spawned, and otherwise None. Only for reading.
        stored: The same for the row. It stays the same object until the next change.
    """

    __slots__ = ("_changes_left", "nodes", "stored")

    def __init__(self, stored: StoredWatches = ()) -> None:
        """Begin with the watches of a row."""
        self.nodes: dict[ActorId, str | None] = {(type_name, key): node for type_name, key, node in stored}
        self.stored = stored
        self._changes_left = len(self.nodes)

    def __len__(self) -> int:
        """Return the number of watches."""
        return len(self.nodes)

    def add(self, target: ActorId, node: str | None) -> None:
        """Record a watch, or the new node of its target."""
        if target not in self.nodes or self.nodes[target] != node:
            self.nodes[target] = node
            self._store(WatchChange(*target, node, has_begun=True))

    def discard(self, target: ActorId) -> None:
        """Record the end of a watch, if there is one."""
        if target in self.nodes:
            del self.nodes[target]
            self._store(WatchChange(*target, None, has_begun=False))

    def _store(self, change: WatchChange) -> None:
        if len(self.nodes) > WHOLE_MAX and self._changes_left:
            self.stored = WatchLog(self.stored, (change,))
            self._changes_left -= 1
        else:
            self.stored = tuple((type_name, key, node) for (type_name, key), node in self.nodes.items())
            self._changes_left = len(self.nodes)
