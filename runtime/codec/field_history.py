"""`FieldHistory`: which fields the record classes had in each release that has run on a store.

A record that was last saved two releases ago may have a field that its class lacks, and lack another. By itself, that
looks like a renaming. The history shows whether it was one: two fields have changed separately if a release had both
or neither of them, since the older one was last declared.

A *version* of a class is its fields, each with a digest of its annotation. The versions are in the order in which they
were started. One that returns, as in a rollback, is listed again at the end.

A history may be incomplete, or older than the record that is read. So it says nothing about a field that it lacks.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Mapping
from typing import Any, cast

import msgpack

from .records import kind_of, name_in_messages

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

Version = dict[str, bytes]

VERSIONS_MAX = 32
"""How many versions of a class are kept. The oldest are forgotten."""


class FieldHistory:
    """What one node knows of the history, and the types that it has yet to add to it.

    Attributes:
        versions: The versions of each class, by `name_in_history`.
        unrecorded: The annotations that `note` was given, until the node's store takes them.
        on_noted: Called when there is a new one, on any thread.
    """

    def __init__(self) -> None:
        self.versions: dict[str, list[Version]] = {}
        self.unrecorded: list[Any] = []
        self.on_noted: Callable[[], object] = lambda: None
        self._noted: set[Hashable] = set()

    def note(self, key: Hashable, annotation: Any) -> None:
        """Have the record classes in a stored type recorded. That happens once for each `key`."""
        if key not in self._noted:
            self._noted.add(key)
            self.unrecorded.append(annotation)
            self.on_noted()

    def extended(self, declared: Mapping[str, Version]) -> dict[str, list[Version]]:
        """Return the new lists of versions of those classes whose latest is not the `declared` one."""
        changed: dict[str, list[Version]] = {}
        for name, version in declared.items():
            versions = self.versions.get(name, []).copy()
            if versions[-1:] == [version]:
                continue
            # Two programs that take turns must not push out all others, so a version is listed at most twice.
            if versions.count(version) > 1:
                del versions[versions.index(version, versions.index(version) + 1)]
            changed[name] = [*versions, version][-VERSIONS_MAX:]
        return changed

    def were_separate(self, cls: type, unknown: str, missing: str) -> bool | None:
        """Return whether a class has lost one field and gained another in different releases. None if not known."""
        versions = self.versions.get(name_in_history(cls), [])
        declaring = [position for position, version in enumerate(versions) if unknown in version]
        kind = kind_of(cls)
        if not declaring or kind is None:
            return None
        since = versions[declaring[-1] :]
        # Another service on the same store may have an unrelated class of this name.
        lasting = since[0].keys() & set(kind.names)
        return any((unknown in version) == (missing in version) and lasting <= version.keys() for version in since)

    def has_returned_unchanged(self, cls: type, name: str, how: bytes) -> bool:
        """Return whether a class has had a field, has lost it, and has never had it with another annotation."""
        annotations = [version.get(name) for version in self.versions.get(name_in_history(cls), [])]
        return how in annotations and None in annotations[annotations.index(how) :] and set(annotations) == {how, None}


def name_in_history(cls: type) -> str:
    """Return the name under which the versions of a class are kept."""
    return name_in_messages(cls, has_pickle=False) or cls.__qualname__


def pack_versions(versions: Mapping[str, list[Version]]) -> bytes:
    """Return the stored form of `FieldHistory.versions`."""
    return cast("bytes", _msgpack.packb(versions))


def unpack_versions(packed: bytes | None) -> dict[str, list[Version]]:
    """Undo `pack_versions`."""
    return cast("dict[str, list[Version]]", _msgpack.unpackb(packed)) if packed else {}
