"""`ChildNames`: the names of the children whose rows this node has seen. No I/O and no clock.

A keyed actor that starts with a child's name is probably a mistake. Rows are kept by their whole path, so this index
spares that check a scan. It only serves a warning, so it is bounded, and its entries may be out of date.
"""

from __future__ import annotations

from .rows import RegistryRow

NAMES_MAX = 1000
"""The most names that are remembered for one class."""


class ChildNames:
    """The path of the latest child for each class and name."""

    def __init__(self) -> None:
        self._paths: dict[str, dict[str, str]] = {}

    def add(self, row: RegistryRow) -> None:
        """Remember a row if it is that of a living, named child."""
        if row.parent is None or not row.is_named or row.ended is not None:
            return
        paths = self._paths.setdefault(row.type_name, {})
        paths[row.path.removeprefix(f"{row.parent_path}/")] = row.path
        if len(paths) > NAMES_MAX:
            del paths[next(iter(paths))]  # the oldest

    def path_of(self, class_name: str, name: str) -> str | None:
        """Return the path of a child that has had this class and name, if one is known. It may have ended since."""
        paths = self._paths.get(class_name)
        return None if paths is None else paths.get(name)
