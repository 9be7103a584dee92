"""`TakenNames`: one node's index of the names of the cluster's spawned actors. No I/O and no clock.

Rows are kept by their whole paths, on three nodes. This index is on every node, and finds the paths for a class and a
name. It may list an actor that has ended, so whoever relies on an entry first asks the leader of its row.

An entry includes its spawn's claim id. So the late news of an end never removes the next actor of that name.
"""

from collections.abc import Iterator
from typing import NamedTuple

from .rows import RegistryRow


class TakenName(NamedTuple):
    """The name of one spawned actor.

    Attributes:
        class_name: The wire name of its class.
        name: The name that its spawn gave.
        parent_path: The path of its parent; empty for an actor of the root.
        claim: The id of its spawn.
    """

    class_name: str
    name: str
    parent_path: str
    claim: str

    @property
    def path(self) -> str:
        """The actor's path."""
        return f"{self.parent_path}/{self.name}"


def name_in(row: RegistryRow) -> TakenName:
    """Return the name that the actor of a row has taken."""
    parent_path = "" if row.parent is None else row.parent_path
    return TakenName(row.type_name, row.path.removeprefix(f"{parent_path}/"), parent_path, row.claim)


class TakenNames:
    """The known actors for each class and name.

    Attributes:
        by_class: The entries by class and name, in the order of their arrival. Other code only reads it.
    """

    def __init__(self) -> None:
        self.by_class: dict[str, dict[str, dict[TakenName, None]]] = {}

    def __iter__(self) -> Iterator[TakenName]:
        """Yield all entries."""
        for names in self.by_class.values():
            for entries in names.values():
                yield from entries

    def add(self, entry: TakenName) -> bool:
        """Add an entry, and return whether it is new."""
        entries = self.by_class.setdefault(entry.class_name, {}).setdefault(entry.name, {})
        is_new = entry not in entries
        entries[entry] = None
        return is_new

    def remove(self, entry: TakenName) -> bool:
        """Remove an entry, and return whether it was there."""
        names = self.by_class.get(entry.class_name, {})
        entries = names.get(entry.name, {})
        if entry not in entries:
            return False
        del entries[entry]
        if not entries:
            del names[entry.name]
        if not names:
            del self.by_class[entry.class_name]
        return True

    def first(self, class_name: str, name: str) -> TakenName | None:
        """Return the oldest entry with this class and name, if there is any."""
        return next(iter(self.by_class.get(class_name, {}).get(name, ())), None)

    def under_root(self, class_name: str) -> list[TakenName]:
        """Return the entries of a class that have no parent."""
        names = self.by_class.get(class_name, {})
        return [entry for entries in names.values() for entry in entries if not entry.parent_path]
