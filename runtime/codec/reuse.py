"""Packs a value again and again, and reuses the bytes of each record in it that has not changed since.

A record is *unchanged* if every container in it, at any depth, refers to the very same objects as when it was packed,
and all other objects in it are immutable. That needs no cooperation of the record's class, and sees every way to change
it: in place, through an alias, through ``__dict__``, or from ``1`` to ``True``. A record with anything else in it, such
as an array, is packed each time. The result is byte for byte that of `Codec.pack`.

What an object refers to is asked of the garbage collector, which answers for many objects in one call. Its answer has
gaps. It leaves out the keys of a dict that has none but plain strings, so those are compared apart. It does not say
which slots are unset, so a record with such a slot is not kept. And Python may give the values of a ``__dict__``
as those of its owner, and then tells nothing about that dict.

A thread may change a record at any moment. So the note of what a record refers to must be older than the bytes that are
kept with it. Otherwise a change between the two would be in the note and not in the bytes, and would never be packed.

Rejected: tracking assignments with proxies or ``__setattr__``, which misses changes through an alias or ``__dict__``;
comparing by equality, which confuses ``True`` with ``1``.
"""

import functools
import sys
from collections.abc import Callable, Iterable
from itertools import chain
from operator import is_
from typing import Any, NamedTuple, cast

from ringcast.errors import CodecError
from ringcast.interpreter import memory

from .codec import Codec
from .copier import TIMES, has_fixed_zone
from .extensions import Code
from .pydantic_kind import is_plain_model
from .record_kind import slot_names

RECORD_BYTES_MAX = 4096
"""The largest record that is kept whole. Of a larger one, the records in it are kept."""

CONTAINERS_MAX = 1024
"""The most containers in a record that is kept."""

PAUSE_MAX = 64
"""The most packings for which nothing new is kept, after most of what was kept has turned out to be changed."""

_END = (object(),)
"""Follows each container, so that an item which moves to the next one is seen."""

_SEQUENCES = frozenset({list, tuple, set, frozenset})
_IS_COLLECTED = 1 << 14  # Py_TPFLAGS_HAVE_GC


class KeptRecord(NamedTuple):
    """One record as it was packed. It is the first of `containers`, which keeps its id from being used again."""

    containers: tuple[object, ...]
    referents: tuple[object, ...]
    named: tuple[Iterable[object], ...]
    """Its dicts, and the sets in which pydantic's models name the fields that were given."""
    names: tuple[object, ...]
    """Their keys and items. They are compared by equality, which takes far less time."""
    depth: int
    """The codec's limits on nesting hold for the extension at this depth, or further out."""
    extension: object

    def is_unchanged(self) -> bool:
        """Return whether the record still refers to the very same objects."""
        containers, referents, named, names, _, _ = self
        now = memory.referents(*containers)
        return (
            len(now) == len(referents) and all(map(is_, now, referents, strict=True)) and tuple(chain(*named)) == names
        )


NEVER_KEPT = KeptRecord((), (), (), (), -1, None)


class KeptRecords:
    """The records of one value as of its last packing."""

    __slots__ = ("_next_pause", "_pause", "records", "was_worth_adding_to")

    def __init__(self) -> None:
        self.records: dict[object, KeptRecord] = {}
        self.was_worth_adding_to = True
        """The last answer of `is_worth_adding_to`, for a user that must know it in advance."""
        self._pause = 0
        self._next_pause = 1

    def is_worth_adding_to(self, reused: int) -> bool:
        """Return whether to keep the new records of a packing, which has reused so many."""
        if self._pause:
            self._pause -= 1
            return False
        if 2 * reused < len(self.records):
            self._pause, self._next_pause = self._next_pause, min(2 * self._next_pause, PAUSE_MAX)
            return False
        if reused:
            self._next_pause = 1
        return True


class ReusingCodec(Codec):
    """A codec without pickle that can pack with `KeptRecords`."""

    def __init__(self, **options: Any) -> None:
        super().__init__(**options)
        self._watched: dict[type, list[str]] = {}
        """The record classes whose packed form depends only on what their instances refer to, with their slots."""
        self._before: dict[object, KeptRecord] = {}
        self._reused: dict[object, KeptRecord] = {}
        self._new: list[tuple[object, int, object]] = []

    @functools.cached_property
    def _plain_codec(self) -> Codec:
        """A codec that packs as this one does, and reuses nothing."""
        return self.like(Codec)

    def pack_with(self, kept: KeptRecords, pack: Callable[[Codec], bytes]) -> bytes:
        """Return ``pack(self)``, which takes unchanged records from `kept`, and bring that up to date."""
        self._before = kept.records
        try:
            packed = pack(self)
            if kept.is_worth_adding_to(len(self._reused)):
                for record, depth, extension in self._new:
                    noted = self._keep(record, depth, extension)
                    if noted is NEVER_KEPT or self._has_these_bytes(record, noted):
                        self._reused[id(record)] = noted
            kept.records = self._reused
            return packed
        finally:
            self._before = {}
            self._reused = {}
            self._new = []

    def _has_these_bytes(self, record: object, noted: KeptRecord) -> bool:
        """Return whether a record's bytes fit the note that was taken after them, as they do unless a thread ran."""
        try:
            packed_again = self._plain_codec._encode(record)
        except CodecError, RuntimeError, TypeError, ValueError:  # it has changed, or is changing right now
            return False
        return packed_again == noted.extension and noted.is_unchanged()

    def _encoder_for(self, cls: type) -> Callable[[Any], object]:
        encoder = super()._encoder_for(cls)
        if self._is_watched(cls):
            encoder = self._encoders[cls] = self._reused_or_packed
        return encoder

    def _is_watched(self, cls: type) -> bool:
        if cls not in self._watched and (known := self._take_apart.get(cls)) is not None:
            is_record = known[0] in (Code.DATACLASS, Code.NAMEDTUPLE, Code.STRUCT)
            is_record = is_record or (known[0] == Code.MODEL and is_plain_model(cls))
            if is_record and cls.__flags__ & _IS_COLLECTED and sys.implementation.name == "cpython":
                self._watched[cls] = slot_names(cls)
        return cls in self._watched

    def _reused_or_packed(self, record: object) -> object:
        if (kept := self._before.get(id(record))) is not None:
            if kept is NEVER_KEPT:
                self._reused[id(record)] = kept
                return self._extension(record)
            if self._depth <= kept.depth and kept.is_unchanged():
                self._reused[id(record)] = kept
                return kept.extension
        inner = len(self._new)
        extension = self._extension(record)
        if len(extension[1]) <= RECORD_BYTES_MAX:
            self._new[inner:] = [(record, self._depth, extension)]
        return extension

    def _keep(self, record: object, depth: int, extension: object) -> KeptRecord:
        containers: list[object] = []
        referents: list[object] = []
        named: list[Iterable[object]] = []
        found: list[Any] = [record]
        immutable = self._copier.immutable
        for one in found:  # grows while it is read
            kind = type(cast("object", one))
            names: Any = None
            if kind.__dictoffset__ and self._is_watched(kind):
                vars(one)  # Python creates this dict at its first use, which changes what the record refers to
            parts = memory.referents(one)
            if kind is dict and len(parts) >= len(one):
                containers.append(one)
                named += one, _END
            elif kind in _SEQUENCES:
                containers += one, _END
            elif self._is_watched(kind) and all(hasattr(one, slot) for slot in self._watched[kind]):
                containers.append(one)
                if kind.__dictoffset__ and not any(part is one.__dict__ for part in parts):
                    named += one.__dict__, _END
                if self._take_apart[kind][0] == Code.MODEL and _are_names(one.__pydantic_fields_set__):
                    named += (names := one.__pydantic_fields_set__), _END
            elif isinstance(one, type) or (kind in TIMES and has_fixed_zone(one)) or self._copier.is_enum(kind):
                continue
            else:
                return NEVER_KEPT
            if len(containers) > CONTAINERS_MAX:
                return NEVER_KEPT
            # The note holds the parts that this walk follows. Asking for them again could give a container that a
            # thread has put there since, and nothing would watch the inside of that one.
            referents += parts
            if kind in _SEQUENCES:
                referents += _END
            found += [part for part in parts if type(part) not in immutable and part is not kind and part is not names]
        return KeptRecord(tuple(containers), tuple(referents), tuple(named), tuple(chain(*named)), depth, extension)


def _are_names(names: Any) -> bool:
    return names.__class__ is set and {str}.issuperset(map(type, names))
