"""`FieldHistory`: which fields the record classes had in each release that has run on a store.

A record that was last saved two releases ago may have a field that its class lacks, and lack another. By itself, that
looks like a renaming. The history shows whether it was one: two fields have changed separately if a release had both
or neither of them, since the older one was last declared.

A *version* of a class is its fields, each with a digest of its annotation. The versions are in the order in which they
were started. One that starts again may be a rollback, or only old code that runs beside the present release. So it is
*returning*, and is listed again at the end only when it has replaced the others; see `history_row`.

A history may be incomplete, or older than the record that is read. So it says nothing about a field that it lacks,
unless the record is known to be older than the history.

The history also stands in for the `TypeStamp` of a value that has no room for one. It keeps the stamp for a value that
has only its digest, and its first versions are the types of a value that has neither.
"""

from collections.abc import Callable, Collection, Hashable
from typing import TYPE_CHECKING, Any, cast

import msgpack

from .records import kind_of, name_in_messages

if TYPE_CHECKING:
    from .type_stamp import TypeStamp

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

Version = dict[str, bytes]

VERSIONS_MAX = 32
"""How many versions of a class are kept. The oldest are forgotten."""

STAMPS_MAX = 256
"""How many stamps are kept for their digests. The oldest are forgotten."""


class FieldHistory:
    """What one node knows of the history, and the types that it has yet to add to it.

    Attributes:
        versions: The versions of each class, by `name_in_history`. A function's result counts as a class of one field.
        returning: For some classes, an earlier version that has started since the latest one last did.
        stamps: Stored stamps, by their digests.
        unrecorded: The annotations that `note` was given, until the node's store takes them.
        unrecorded_stamps: Likewise for `note_stamp`.
        is_stale: Whether the stamps are to be read again.
        on_noted: Called on any thread when one of these three has changed.
    """

    def __init__(self, packed: bytes | None = None) -> None:
        """Begin with a stored history, if any."""
        self.versions: dict[str, list[Version]] = {}
        self.returning: dict[str, Version] = {}
        self.stamps: dict[int, bytes] = {}
        self.unrecorded: list[Any] = []
        self.unrecorded_stamps: list[TypeStamp] = []
        self.is_stale = False
        self.on_noted: Callable[[], object] = lambda: None
        self._noted: set[Hashable] = set()
        self.load(packed)

    def load(self, packed: bytes | None) -> None:
        """Take over a stored history."""
        parts: dict[str, Any] = _msgpack.unpackb(packed, strict_map_key=False) if packed else {}
        self.versions = parts.get("versions", {})
        self.returning = parts.get("returning", {})
        self.stamps = parts.get("stamps", {})

    def pack(self) -> bytes:
        """Return the stored form."""
        parts = {"versions": self.versions, "returning": self.returning, "stamps": self.stamps}
        return cast("bytes", _msgpack.packb(parts))

    def note(self, key: Hashable, annotation: Any) -> None:
        """Have the record classes in a stored type recorded. That happens once for each `key`."""
        if key not in self._noted:
            self._noted.add(key)
            self.unrecorded.append(annotation)
            self.on_noted()

    def note_stamp(self, stamp: TypeStamp) -> None:
        """Have a stamp recorded with its versions, because values are stored without it."""
        key = stamp.place, stamp.digest
        if key not in self._noted:
            self._noted.add(key)
            self.unrecorded_stamps.append(stamp)
            self.on_noted()

    def note_stale(self) -> None:
        """Have the stamps read again."""
        if not self.is_stale:
            self.is_stale = True
            self.on_noted()

    # ---- changes ----

    def add_start(self, name: str, version: Version) -> None:
        """Record that code with this version of a class has started."""
        self.returning.pop(name, None)
        versions = self.versions.get(name, [])
        if version not in versions:
            self._append(name, version)
        elif version != versions[-1]:
            self.returning[name] = version

    def add_takeover(self, name: str, version: Version) -> None:
        """Record that all nodes have left which ran before this version started."""
        if self.returning.get(name) == version:
            del self.returning[name]
            self._append(name, version)

    def _append(self, name: str, version: Version) -> None:
        versions = self.versions.get(name, []).copy()
        # Two programs that take turns must not push out all others, so a version is listed at most twice.
        if versions.count(version) > 1:
            del versions[versions.index(version, versions.index(version) + 1)]
        self.versions[name] = [*versions, version][-VERSIONS_MAX:]

    def add_stamp(self, digest: int, stamp: bytes) -> None:
        """Keep a stamp for the values that have its digest."""
        self.stamps[digest] = stamp
        if len(self.stamps) > STAMPS_MAX:
            del self.stamps[next(iter(self.stamps))]

    # ---- questions ----

    def first_annotation(self, name: str, field: str) -> bytes | None:
        """Return the digest of the earliest known annotation of a field."""
        return next((version[field] for version in self.versions.get(name, []) if version.get(field)), None)

    def has_lacked(self, cls: type, field: str, others: Collection[str]) -> bool:
        """Return whether some version of a class had the fields `others`, but not `field`."""
        versions = self.versions.get(name_in_history(cls), [])
        return any(field not in version and version.keys() >= set(others) for version in versions)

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
