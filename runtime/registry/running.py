"""An index of the spawned actors that run on this node, by the partition of their registry rows. No I/O and no clock.

Each of these actors has a copy of its own row. If all replicas of a partition are lost at once, its new leader rebuilds
it from these copies; see `replication.rebuild`.
"""

from typing import Protocol

from .rows import RegistryRow, RowId


class RowOwner(Protocol):
    """The state of a running actor, which holds the latest version of its row."""

    @property
    def row(self) -> RegistryRow | None:
        """The actor's row; None if it needs none."""
        ...


class RunningActors:
    """The actors on one node that have a row, from the creation of their cells to their removal."""

    def __init__(self) -> None:
        self._by_partition: dict[int, dict[RowId, RowOwner]] = {}

    def add(self, actor: RowOwner) -> None:
        """Add an actor that has got a cell on this node, if it has a row."""
        row = actor.row
        if row is not None:
            self._by_partition.setdefault(row.partition, {})[row.id] = actor

    def remove(self, actor: RowOwner) -> None:
        """Remove an actor whose cell is gone. A newer actor of the same name stays."""
        row = actor.row
        if row is None:
            return
        actors = self._by_partition.get(row.partition, {})
        if actors.get(row.id) is actor:
            del actors[row.id]
            if not actors:
                del self._by_partition[row.partition]

    def partitions(self) -> list[int]:
        """Return, in ascending order, the partitions of which this node runs at least one actor."""
        return sorted(self._by_partition)

    def rows(self, partition: int) -> tuple[RegistryRow, ...]:
        """Return the rows of this node's actors in a partition."""
        actors = self._by_partition.get(partition, {})
        return tuple(actor.row for actor in actors.values() if actor.row is not None)
