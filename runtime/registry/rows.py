"""Registry rows: the data that the cluster needs to restart a spawned actor on another node.

A row holds the actor's constructor arguments, its parent and its host. Each change increases the row's version, and
the higher version wins. An ended actor's row remains as a tombstone until all replicas have the tombstone.

The first segment of an actor's path selects the partition, so a whole supervision tree has one leader.
"""

import hashlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from functools import lru_cache
from typing import Any

from ...actors.spawned import SPAWNED, display, is_spawned
from ...actors.supervision import Restart
from ...discovery.member import Identity
from ...discovery.partitions.ring import key_hash, partition_of
from .watch_log import StoredWatches

RowId = tuple[str, str]
"""The class's name on the wire, and the actor's path."""

Version = tuple[int, int]
"""The number of the view in which a row was written, and the leader's write counter."""

_RANDOM_NAME = re.compile("[0-9a-f]{12}")


@dataclass(frozen=True, slots=True)
class Notes:
    """Supervision state that an actor keeps when it restarts on another node.

    Attributes:
        removed: The names of its declared children that were stopped permanently, and further texts; see
            `supervision.notes_format`.
        watching: The actors that it watches; see `watch_log`.
    """

    removed: tuple[str, ...] = ()
    watching: StoredWatches = ()

    def to_wire(self) -> list[Any] | None:
        """Encode the notes as plain values; None in the common case that they are empty."""
        if not self.removed and not self.watching:
            return None
        return [[*self.removed], [[*target] for target in self.watching]]


NONE = Notes()


@dataclass(slots=True)
class RegistryRow:
    """The registry's record of one spawned actor. Never modified; it is not frozen only because that is slow.

    Attributes:
        id: The actor's class name and path.
        spec: The encoded constructor arguments and placement; opaque to replication.
        restart: The restart policy.
        parent: The class name and key of the supervisor; None for the cluster's root.
        is_named: Whether the spawner gave a name. An unnamed actor ends with its parent's activation.
        is_local: Whether the actor ends with its node, regardless of `restart`.
        claim: The unique id of the `spawn` call that created the actor.
        host: The node incarnation that runs the actor; None while no node is suitable.
        version: Increases with each change.
        ended: The reason why the actor ended permanently, or None.
        notes: Supervision state that moves with the actor.
        partition: The partition that stores the row.
    """

    id: RowId
    spec: bytes
    restart: Restart
    parent: tuple[str, Any] | None
    is_named: bool
    is_local: bool
    claim: str
    host: Identity | None
    version: Version
    ended: str | None = None
    notes: Notes = NONE
    partition: int = field(init=False)

    def __post_init__(self) -> None:
        """Derive the partition."""
        self.partition = partition_of_path(self.id[1])

    def updated(self, host: Identity | None, version: Version, ended: str | None) -> RegistryRow:
        """Return another version of this row."""
        fixed = self.id, self.spec, self.restart, self.parent, self.is_named, self.is_local, self.claim
        return RegistryRow(*fixed, host, version, ended, self.notes)

    def with_watches(self, watches: StoredWatches) -> RegistryRow:
        """Return the same version of this row with other watches."""
        return replace(self, notes=replace(self.notes, watching=watches))

    @property
    def type_name(self) -> str:
        """The wire name of the actor's class."""
        return self.id[0]

    @property
    def path(self) -> str:
        """The actor's path in its supervision tree."""
        return self.id[1]

    @property
    def actor(self) -> tuple[str, Any]:
        """The actor's class name and key."""
        return self.id[0], (SPAWNED, self.id[1])

    @property
    def parent_id(self) -> RowId | None:
        """The supervisor's row id; None if the supervisor is the root or a keyed actor."""
        if self.parent is None or not is_spawned(self.parent[1]):
            return None
        return self.parent[0], self.parent[1][1]

    @property
    def parent_path(self) -> str:
        """The part of the path that names the parent. Only a child has one."""
        assert self.parent is not None, "the root's actors have no parent"
        type_name, key = self.parent
        return str(key[1]) if is_spawned(key) else f"/{display(type_name, key)}"

    @property
    def digest(self) -> int:
        """A 64-bit hash of the id and version; 0 for an ended actor."""
        if self.ended is not None:
            return 0
        (name, path) = self.id
        (view, count) = self.version
        text = f"(({name!r}, {path!r}), ({view}, {count}))".encode("utf-8", "surrogatepass")
        return int.from_bytes(hashlib.blake2b(text, digest_size=8).digest(), "big")

    def to_wire(self) -> list[Any]:
        """Encode the row as plain values."""
        parent = None if self.parent is None else [*self.parent]
        host = None if self.host is None else [*self.host]
        flags = self.is_named | self.is_local << 1
        version = [*self.version]
        rest = [parent, flags, self.claim, host, version, self.ended, self.notes.to_wire()]
        return [*self.id, self.spec, self.restart.value, *rest]


def row_from_wire(parts: Sequence[Any]) -> RegistryRow:
    """Decode a row from plain values."""
    name, path, spec, restart, parent, flags, claim, host, version, ended, notes = parts
    return RegistryRow(
        (name, path),
        spec,
        Restart(restart),
        None if parent is None else (parent[0], parent[1]),
        bool(flags & 1),
        bool(flags & 2),
        claim,
        None if host is None else (host[0], host[1]),
        (version[0], version[1]),
        ended,
        notes_from_wire(notes),
    )


def rows_to_wire(rows: Sequence[RegistryRow], as_table: bool) -> Any:
    """Encode rows as a list for a limited node, or as a table, which has the fields that siblings share once."""
    if not as_table:
        return [row.to_wire() for row in rows]
    numbers: dict[object, int] = {}
    shared: list[Any] = []
    cells: list[Any] = []
    specs: list[bytes] = []
    for row in rows:
        name, path = row.id
        key = name, id(row.restart), row.parent, row.is_named, row.is_local, row.host, row.ended, id(row.notes)
        number = numbers.setdefault(key, len(shared))
        if number == len(shared):
            shared.append([name, "", b"", *row.to_wire()[3:]])
        cells += number, path, row.claim, *row.version
        specs.append(row.spec)
    return {"shared": shared, "cells": cells, "specs": specs}


def rows_from_wire(parts: Any) -> list[RegistryRow]:
    """Decode either form of `rows_to_wire`."""
    if "shared" not in parts:
        return [row_from_wire(row) for row in parts]
    shared = [row_from_wire(row) for row in parts["shared"]]
    cells = iter(parts["cells"])
    rows: list[RegistryRow] = []
    for spec, number, path, claim, view, count in zip(parts["specs"], cells, cells, cells, cells, cells, strict=True):
        like = shared[int(number)]
        fixed = (like.id[0], path), spec, like.restart, like.parent, like.is_named, like.is_local, claim
        rows.append(RegistryRow(*fixed, like.host, (view, count), like.ended, like.notes))
    return rows


def notes_from_wire(parts: Sequence[Any] | None) -> Notes:
    """Decode notes from plain values."""
    if parts is None:
        return NONE
    removed, watching = parts
    return Notes(tuple(removed), tuple((name, key, hint) for name, key, hint in watching))


def may_lack_row(key: Any) -> bool:
    """Return whether a spawned actor's key may be that of an unnamed one. Only its node can say that it has ended."""
    _, path = key
    return _RANDOM_NAME.fullmatch(path.rpartition("/")[2]) is not None


def partition_of_row(row_id: RowId) -> int:
    """Return the partition that stores a row."""
    _, path = row_id
    return partition_of_path(path)


@lru_cache(maxsize=1 << 10)
def partition_of_path(path: str) -> int:
    """Return the partition that stores the supervision tree of the actor at `path`."""
    return _partition_of_tree(path.removeprefix("/").partition("/")[0])


def partition_of_root(name: str) -> int:
    """Return the partition of the tree whose top has this name."""
    return partition_of(key_hash("", name))


_partition_of_tree = lru_cache(maxsize=1 << 16)(partition_of_root)
