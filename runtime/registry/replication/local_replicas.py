"""The registry rows that one member stores, as one replica for each partition."""

from dataclasses import dataclass, field

from ..messages import BATCH
from ..rows import RegistryRow, RowId, partition_of_path

NEVER_COMPLETE = -1
"""The `complete_in` of a replica that was never in sync. It is lower than the number of any view."""


@dataclass(slots=True)
class Replica:
    """One member's replica of one partition.

    Attributes:
        complete_in: The number of the last view in which it was in sync with the leader.
        rows: The rows by id.
        children: The rows of each supervisor's children, in creation order.
        class_names: The classes that have had a row, so that a row can be found by its path alone.
        digest: The XOR of the rows' digests, with which members compare replicas without sending rows. Applying a
            row's digest a second time removes it.
    """

    complete_in: int = NEVER_COMPLETE
    rows: dict[RowId, RegistryRow] = field(default_factory=dict[RowId, RegistryRow])
    children: dict[RowId, dict[RowId, RegistryRow]] = field(default_factory=dict[RowId, dict[RowId, RegistryRow]])
    class_names: set[str] = field(default_factory=set[str])
    digest: int = 0

    def put(self, row: RegistryRow) -> None:
        """Insert or update a row. An update keeps the row's position among its siblings, which start in that order."""
        old = self.rows.get(row.id)
        parent = row.parent_id
        if old is not None and old.parent_id == parent:
            self.digest ^= old.digest
        elif old is not None:
            self.drop(row.id)  # it must leave its former parent's children
        self.rows[row.id] = row
        self.class_names.add(row.type_name)
        self.digest ^= row.digest
        if parent is not None:
            self.children.setdefault(parent, {})[row.id] = row

    def drop(self, row_id: RowId) -> None:
        """Delete a row."""
        self._unlink(self.rows.pop(row_id))

    def drop_last(self) -> None:
        """Delete the row that was inserted last, which is the cheapest way to empty a replica gradually."""
        _, row = self.rows.popitem()
        self._unlink(row)

    def _unlink(self, row: RegistryRow) -> None:
        """Take a row that has left `rows` out of the digest and of its parent's children."""
        self.digest ^= row.digest
        parent = row.parent_id
        if parent is not None:
            siblings = self.children[parent]
            del siblings[row.id]
            if not siblings:
                del self.children[parent]


class LocalReplicas:
    """All replicas on one member.

    Freeing a large replica at once would block the event loop. So one that is no longer needed is only set aside, and
    `free_some` empties it in batches.
    """

    def __init__(self) -> None:
        self.partitions: dict[int, Replica] = {}
        self.discarded: list[Replica] = []
        """The replicas that wait to be freed."""

    def row(self, row_id: RowId) -> RegistryRow | None:
        """Return the row of an actor, if this member has it."""
        _, path = row_id
        replica = self.partitions.get(partition_of_path(path))
        return None if replica is None else replica.rows.get(row_id)

    def rows_at(self, path: str) -> list[RegistryRow]:
        """Return the rows with this path, of any class, that this member has."""
        replica = self.partitions.get(partition_of_path(path)) or Replica()
        row_ids = ((class_name, path) for class_name in sorted(replica.class_names))
        return [replica.rows[row_id] for row_id in row_ids if row_id in replica.rows]

    def replace(self, partition: int, replica: Replica) -> None:
        """Store a fetched or rebuilt replica, and discard the previous one."""
        self.discard(partition)
        self.partitions[partition] = replica

    def discard(self, partition: int) -> None:
        """Set a partition's replica aside to be freed, if there is one."""
        if partition in self.partitions:
            self.discarded.append(self.partitions.pop(partition))

    def discard_all(self) -> None:
        """Set all replicas aside to be freed."""
        self.discarded += self.partitions.values()
        self.partitions = {}

    def free_some(self) -> None:
        """Free at most one batch of rows of a discarded replica, so that the event loop is not blocked."""
        if not self.discarded:
            return
        replica = self.discarded[-1]
        for _ in range(BATCH):
            if not replica.rows:
                self.discarded.pop()
                return
            replica.drop_last()
