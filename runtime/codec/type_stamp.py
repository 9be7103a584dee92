"""`TypeStamp`: a digest of declared types, which is stored with a value to notice when a release has changed them.

A stamp is a set of entries, one for each declaration: a field's type, a named tuple's order, a stored collection. An
entry is a hash of *what* is declared, followed by a hash of *how*. A declaration has changed if a stored stamp has its
first hash, but with another second one. A union that has only been widened does not count as changed.

A value is converted (see `conversion`), or else refused, only if it does not fit a declaration that has changed. So a
program whose annotations have never been exact keeps working, whatever else it changes.

A value that has no room for a stamp has its digest, for which the store's `FieldHistory` keeps the stamp. If that lacks
it, every declaration counts as changed. A value with neither has the first types that the history knows.

A stamp also shows which fields its writer has declared, and so which it has only carried; see `unknown_fields`. The
type of a carried field is not in the stamp. It counts as changed, unless the `FieldHistory` knows better.

The hashed texts are stored, in effect. Rewording one would make every declaration look new or changed.
"""

import contextlib
import functools
import hashlib
import weakref
from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from itertools import product
from typing import Any, Literal, NamedTuple, cast, get_args, get_origin

import msgpack

from ringcast.errors import CodecError

from ...actors.naming import given_names
from .conversion import TypeConversion
from .extensions import Code
from .field_history import FieldHistory, Version, name_in_history
from .hints import classes_in
from .outdated import short_name
from .records import kind_of
from .type_comparison import (
    Declarations,
    FieldOfClass,
    TypeComparison,
    alternatives_of,
    field_annotations,
    is_typed_dict,
)
from .unknown_fields import Doubt

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

_WHAT_BYTES = 3
_HOW_BYTES = 2
_ENTRY_BYTES = _WHAT_BYTES + _HOW_BYTES

_LEVELS_MAX = 8
"""The depth to which an annotation is described."""

_WIDENED_MAX = 8
"""The most alternatives of a union whose widening is recognised. Each adds to the chance that two hashes are equal."""

_WHOLE = "the value"

_POSITION = "position of "

_FILLED = "with alias arguments: "
"""Starts the text of a declaration's second entry, which it has if it gives arguments to a generic alias.

The first entry omits them, as it does in the stamps of 0.12. Otherwise such a declaration would look changed.
"""

_MIGRATE = "Restore the declaration, or raise `schema` and convert the value in `migrate`"

SINCE_HISTORY = b"h"
"""Ends the stamps of writers that keep a `FieldHistory`. It is shorter than an entry, and so equals none."""

UNKNOWN_STAMP = b"??"
"""Stands for the stamp of a digest that the history lacks."""

_DIGEST_BYTES = 3

_LOWEST_DIGEST = 1 << 8 * _DIGEST_BYTES
"""A digest also serves as the maximum length of a deque, so it must never be small; see `result_stamp`."""

_COMPARED_MAX = 64
"""The number of stored stamps whose differences from the present one are remembered."""


class _UnstampedField(NamedTuple):
    """A field for which a stored stamp has no entry. If the stored value has it nevertheless, its type is unknown.

    Attributes:
        field: Its class and name.
        key: Its encoded name.
        how: The hash of its present annotation.
        class_name: The encoded name of its class if the stamp lacks all of that. A value that has this name is not
            compared, because the class has stood in a place where its writer allowed any. The encoding includes the
            length, so that ``shop:Item`` is not found in ``shop:ItemV1``.
    """

    field: FieldOfClass
    key: bytes
    how: bytes
    class_name: bytes | None


class TypeStamp:
    """The declarations of one state, of the values of one collection, or of the parameters of one handler."""

    def __init__(
        self,
        annotation: Any,
        collections: Iterable[str] = (),
        *,
        covers_whole: bool = True,
        parts: Mapping[str, Any] | None = None,
        place: str = "",
    ) -> None:
        """Describe a type.

        Args:
            annotation: The declared type.
            collections: The names of the stored collections that are declared beside it.
            covers_whole: Whether the annotation itself counts, and not only those of the records in it. It does not
                for a shared object, which different code may open with different annotations.
            parts: Further annotations, of values that are compared one by one, by the text that stands for each.
            place: The name under which a `FieldHistory` keeps the annotation itself, if any.
        """
        self.place = place
        self._parts = parts or {}
        self._annotation = annotation
        self._collections = collections
        self._covers_whole = covers_whole
        self._comparison = TypeComparison()
        self._compared: dict[bytes, tuple[set[bytes], list[_UnstampedField]]] = {}
        self._first: weakref.WeakKeyDictionary[FieldHistory, bytes] | None = None

    @functools.cached_property
    def packed(self) -> bytes:
        """The entries."""
        return b"".join(sorted(self._entries))

    @functools.cached_property
    def stored(self) -> bytes:
        """The entries, with the sign that their writer keeps a `FieldHistory`."""
        return self.packed + SINCE_HISTORY

    @functools.cached_property
    def digest(self) -> int:
        """The number for a value without room for the stamp. Its writer must call `FieldHistory.note_stamp`."""
        return _digest_of(self.packed)

    def of_digest(self, digest: int, history: FieldHistory | None) -> bytes:
        """Return the stamp that a stored digest stands for."""
        if digest == self.digest:
            return self.stored
        if digest == _digest_of(b""):  # Its writer has declared nothing, so there was nothing to record.
            return SINCE_HISTORY
        return UNKNOWN_STAMP if history is None else history.stamps.get(digest, UNKNOWN_STAMP)

    def first_in(self, history: FieldHistory) -> bytes:
        """Return the entries of these declarations as a history has first known them."""
        if self._first is None:
            self._first = weakref.WeakKeyDictionary()
        if (packed := self._first.get(history)) is None:
            first = {_hash(_WHOLE, _WHAT_BYTES): history.first_annotation(self.place, _WHOLE)}
            for cls in self.record_classes:
                for name in _version_of(cls):
                    what = _hash(self._type_of((cls, name)), _WHAT_BYTES)
                    first[what] = history.first_annotation(name_in_history(cls), name)
            halves = [(entry[:_WHAT_BYTES], entry[_WHAT_BYTES:]) for entry in self._entries]
            entries = [what + (first.get(what) or how) for what, how in halves]
            packed = self._first[history] = b"".join(sorted(entries))
        return packed

    @functools.cached_property
    def record_classes(self) -> frozenset[type]:
        """The record classes and typed dicts that a value may hold, with the subclasses that are imported."""
        found: set[type] = set()
        waiting: list[Any] = [self._annotation]
        while waiting:
            new = [cls for cls in classes_in(waiting) - found if _has_fields(cls)]
            found.update(new)
            waiting = []
            for cls in new:
                waiting += type.__subclasses__(cls)
        return frozenset(found)

    @property
    def versions(self) -> dict[str, Version]:
        """The present version of each record class, for a `FieldHistory`."""
        versions = {name_in_history(cls): version for cls in self.record_classes if (version := _version_of(cls))}
        if self.place:
            versions[self.place] = {_WHOLE: _how(self._annotation)}
        return versions

    @functools.cached_property
    def _declarations(self) -> list[tuple[str, list[str]]]:
        """What is declared, each with the sorted texts of its alternatives."""
        declarations = [(_collection(name), list[str]()) for name in self._collections]
        if self._covers_whole:
            declarations += _described(_WHOLE, self._annotation)
        for what, annotation in self._parts.items():
            declarations += _described(what, annotation)
        for cls in self.record_classes:
            with contextlib.suppress(Exception):  # An annotation can run any code. Such a class is not compared.
                for name, annotation in field_annotations(cls).items():
                    declarations += _described(self._type_of((cls, name)), annotation)
            for position, name in enumerate(_tuple_fields(cls)):
                declarations.append((self._position_of(cls, name), [str(position)]))
        return declarations

    @functools.cached_property
    def _entries(self) -> frozenset[bytes]:
        return frozenset(_entry(what, texts) for what, texts in self._declarations)

    @functools.cached_property
    def _narrower_entries(self) -> frozenset[bytes]:
        """The entries that today's unions had if they were widened: from one type, or by one."""
        return frozenset(entry for what, texts in self._declarations for entry in _narrower(what, texts))

    def require_no_renaming(
        self, doubts: list[Doubt], stored: bytes | None, history: FieldHistory, *, can_migrate: bool = True
    ) -> None:
        """Raise `CodecError` if a field of a value, stored with the stamp `stored`, may have been renamed.

        The doubts that are settled are removed. Those about the nested records of a value without a stamp remain: it
        has always loaded, and only ``ringcast check`` reports them.
        """
        remaining: list[Doubt] = []
        for doubt in doubts:
            cls = type(doubt.record)
            for unknown, missing in product(sorted(doubt.unknown), doubt.missing):
                # The history comes first. The last writer may have been a node of an older release, during a rollout.
                were_separate = history.were_separate(cls, unknown, missing)
                if were_separate is None:
                    were_separate = self._was_only_carried(cls, unknown, missing, stored or b"")
                    # A field that the history has never seen was removed before it began, unless the value is newer.
                    if not were_separate and is_before_history(stored):
                        were_separate = history.has_lacked(cls, missing, _fields_of_both(doubt))
                if not were_separate:
                    remaining.append(doubt._replace(unknown=[unknown], missing=[missing]))
                    break
        doubts[:] = remaining
        for doubt in remaining:
            if doubt.is_whole or stored is not None:
                raise doubt.error(can_migrate=can_migrate)

    def _was_only_carried(self, cls: type, unknown: str, missing: str, stored: bytes) -> bool:
        """Return whether a stamp proves that its writer had a class, but not the field `unknown`."""
        kind = kind_of(cls)
        label = self._label(cls)
        if kind is None or not has_fields_of(stored, label, kind.names):
            return False
        # A stamp omits an annotation that cannot be evaluated, and a renamed field is likely to have kept its own.
        return not has_fields_of(stored, label, [unknown]) and has_fields_of(self.packed, label, [missing])

    def fitted(
        self,
        value: Any,
        stored: bytes | None,
        name: str,
        *,
        packed: bytes = b"",
        history: FieldHistory | None = None,
        remedy: str = _MIGRATE,
        part: tuple[str, Any] | None = None,
    ) -> Any:
        """Return a value that was stored with the stamp `stored`, converted to the types that have changed since.

        Args:
            value: The decoded value. It is not changed.
            stored: Its stamp, if it has one.
            name: What the error calls the value.
            packed: Its stored form, which tells a carried field from a new one.
            history: That of its store.
            remedy: The error's advice.
            part: The entry of `parts` that declares the value, if it is not the whole one.

        Raises:
            CodecError: If it would mean something else by today's declarations, and cannot be converted.
        """
        if not stored or is_before_history(stored):
            stored = self._completed(stored, history)
        changed = self._changed_since(stored, packed, history)
        if not changed:
            return value
        for cls in classes_held_by(value):
            for field in _tuple_fields(cls):
                if _hash(self._position_of(cls, field), _WHAT_BYTES) in changed:
                    raise CodecError(
                        f"the field {field!r} of the named tuple {cls.__qualname__} was stored at another position, "
                        f"and would get another field's value. {remedy}"
                    )
        whole, annotation = part or (_WHOLE, self._annotation)

        def has_changed(declared_by: Declarations) -> bool:
            texts = (whole if field is None else self._type_of(field) for field in declared_by)
            return any(_hash(start + text, _WHAT_BYTES) in changed for text in texts for start in ("", _FILLED))

        def misfit_in(value: object) -> str | None:
            differences = self._comparison.differences(value, annotation, name)
            return next((one.description for one in differences if has_changed(one.declared_by)), None)

        if misfit_in(value) is None:
            return value
        with contextlib.suppress(Exception):  # Annotations and attributes can run any code.
            value = TypeConversion(self._comparison, has_changed).converted(value, annotation)
        if misfit := misfit_in(value):
            if stored == UNKNOWN_STAMP and history is not None:
                history.note_stale()  # The writer may have started after this node, and its stamp may clear the value.
            raise CodecError(f"{misfit}, and its type has changed since it was saved. {remedy}")
        return value

    def _completed(self, stored: bytes | None, history: FieldHistory | None) -> bytes:
        """Return the stamp of a value that is older than a history, which stands in for what that lacks."""
        first = self.packed if history is None else self.first_in(history)
        if not stored:
            return first
        # 0.12 has left the annotation of a collection out of its stamps.
        return stored + _entry_of(_WHOLE, first) if self.place and not _entry_of(_WHOLE, stored) else stored

    def _changed_since(self, stored: bytes, packed: bytes, history: FieldHistory | None) -> set[bytes]:
        """Return the first hash of each declaration that may have been another when a value was stored."""
        if stored == UNKNOWN_STAMP:
            return {_hash(what, _WHAT_BYTES) for what, _ in self._declarations if not what.startswith(_POSITION)}
        if (compared := self._compared.get(stored)) is None:
            if len(self._compared) == _COMPARED_MAX:
                self._compared.clear()
            compared = self._compared[stored] = self._changed_entries(stored), list(self._unstamped_fields(stored))
        changed, unstamped = compared
        for field, key, how, class_name in unstamped:
            is_stored = key in packed and (class_name is None or class_name not in packed)
            if is_stored and not (history is not None and history.has_returned_unchanged(*field, how)):
                changed = changed | {_hash(self._type_of(field), _WHAT_BYTES)}
        return changed

    def _changed_entries(self, stored: bytes) -> set[bytes]:
        stored_entries = _split(stored)
        changed = {entry[:_WHAT_BYTES] for entry in self._entries - stored_entries} & _declared_in(stored)
        return changed - {entry[:_WHAT_BYTES] for entry in stored_entries & self._narrower_entries}

    def _unstamped_fields(self, stored: bytes) -> Iterator[_UnstampedField]:
        stored_entries = _split(stored)
        declared = _declared_in(stored)
        for cls in self.record_classes:
            kind = kind_of(cls)
            if kind is None or not kind.is_by_name:
                continue
            label = self._label(cls)
            is_known = not label or has_fields_of(stored, label, kind.names)
            class_name = None if is_known else _msgpack.packb(name_in_history(cls))
            # A class gains a label when it becomes a member of a union, and loses it when it becomes the whole type.
            other_label = "" if label else name_in_stamps(cls)
            for name, how in _version_of(cls).items():
                if (position := _stamped_position(stored, cls, name)) is not None:  # The class was a named tuple.
                    if _hash(f"{name_in_stamps(cls)}.{position}", _WHAT_BYTES) + how not in stored_entries:
                        yield _UnstampedField((cls, name), b"", how, None)
                    continue
                is_same = _hash(f"{other_label}.{name}", _WHAT_BYTES) + how in stored_entries
                if not is_same and _hash(f"{label}.{name}", _WHAT_BYTES) not in declared:
                    yield _UnstampedField((cls, name), _msgpack.packb(name), how, class_name)

    def _type_of(self, field: FieldOfClass) -> str:
        """Return the text that stands for the annotation of a field."""
        cls, name = field
        names = _tuple_fields(cls)
        return f"{self._label(cls)}.{names.index(name) if name in names else name}"  # A tuple's field may be renamed.

    def _position_of(self, cls: type, name: str) -> str:
        return f"{_POSITION}{self._label(cls)}.{name}"

    def _label(self, cls: type) -> str:
        """Return the name of a class. The declared class itself has none, because it may be renamed freely."""
        name = name_in_stamps(cls)
        is_declared = isinstance(self._annotation, type) and name == name_in_stamps(self._annotation)
        return "" if is_declared and not _tuple_fields(cls) else name


def is_before_history(stored: bytes | None) -> bool:
    """Return whether a value with this stamp, or with none, was written by code that kept no `FieldHistory`."""
    return not stored or len(stored) % _ENTRY_BYTES == 0


def had_collection(stored: bytes, name: str) -> bool:
    """Return whether the code that has stored a stamp declared a collection."""
    return _entry(_collection(name), []) in _split(stored)


def has_fields_of(stored: bytes, label: str, names: Iterable[str]) -> bool:
    """Return whether the code that has stored a stamp declared any of these fields, in the class with this label."""
    declared = _declared_in(stored)
    return any(_hash(f"{label}.{name}", _WHAT_BYTES) in declared for name in names)


def fields_of_former_tuple(stored: bytes, cls: type) -> dict[int, str]:
    """Return the fields of a record class by the positions that they had, if a stamp knows it as a named tuple."""
    positions = {name: _stamped_position(stored, cls, name) for name in _version_of(cls)}
    return {position: name for name, position in positions.items() if position is not None}


def _stamped_position(stored: bytes, cls: type, name: str) -> int | None:
    what = f"{_POSITION}{name_in_stamps(cls)}.{name}"
    entry = _entry_of(what, stored)
    positions = range(len(stored) // _ENTRY_BYTES if entry else 0)
    return next((position for position in positions if _entry(what, [str(position)]) == entry), None)


def had_other_type(stored: bytes, fields: list[str] | None, annotation: Any, former_names: Mapping[type, str]) -> bool:
    """Return whether a stamp shows that a declaration has changed by more than a widening and the names of classes.

    Args:
        stored: The stamp.
        fields: The texts that may stand for the declaring field in it. None means the annotation of the whole value.
        annotation: The present one.
        former_names: What the stamp's writer has called the classes that were renamed since.
    """
    texts = _alternatives(annotation, former_names=former_names)
    stamped = [what for what in fields or [_WHOLE] if _hash(what, _WHAT_BYTES) in _declared_in(stored)]
    same = {entry for what in stamped for entry in (_entry(what, texts), *_narrower(what, texts))}
    return bool(stamped) and same.isdisjoint(_split(stored))


def _narrower(what: str, alternatives: list[str]) -> Iterator[bytes]:
    """Yield the entries that a union had if it was widened: from one type, or by one."""
    if 1 < len(alternatives) <= _WIDENED_MAX:
        for text in alternatives:
            yield _entry(what, [text])
            yield _entry(what, [other for other in alternatives if other != text])


def _entry(what: str, alternatives: list[str]) -> bytes:
    return _hash(what, _WHAT_BYTES) + _hash("|".join(alternatives), _HOW_BYTES)


def _entry_of(what: str, stamp: bytes) -> bytes:
    """Return the entry that a stamp has for a declaration, or no bytes."""
    start = _hash(what, _WHAT_BYTES)
    return next((entry for entry in _split(stamp) if entry.startswith(start)), b"")


def _collection(name: str) -> str:
    return f"collection {name}"


def _hash(text: str, size: int) -> bytes:
    return hashlib.blake2b(text.encode(errors="surrogatepass"), digest_size=size).digest()


def _digest_of(entries: bytes) -> int:
    return _LOWEST_DIGEST + int.from_bytes(hashlib.blake2b(entries, digest_size=_DIGEST_BYTES).digest())


def _split(stamp: bytes) -> set[bytes]:
    return {stamp[start : start + _ENTRY_BYTES] for start in range(0, len(stamp), _ENTRY_BYTES)}


def _declared_in(stamp: bytes) -> set[bytes]:
    """Return the first hash of each entry."""
    return {entry[:_WHAT_BYTES] for entry in _split(stamp)}


def _version_of(cls: type) -> Version:
    """Return the version of a record class. It is empty unless the fields are stored by name."""
    kind = kind_of(cls)
    if kind is None or not kind.is_by_name:
        return {}
    version = dict.fromkeys(kind.names, b"")
    with contextlib.suppress(Exception):  # An annotation can run any code.
        for name, annotation in field_annotations(cls).items():
            if name in version:
                version[name] = _how(annotation)
    return version


def _how(annotation: Any) -> bytes:
    return _hash("|".join(_alternatives(annotation)), _HOW_BYTES)


def _fields_of_both(doubt: Doubt) -> set[str]:
    """Return the fields of a stored record that its class still has."""
    kind = kind_of(type(doubt.record))
    return set() if kind is None else set(kind.names) - set(doubt.missing) - kind.unset().keys()


def _has_fields(cls: type) -> bool:
    """Return whether a class declares fields. An enum has none, nor has a library's base class, such as pydantic's."""
    kind = kind_of(cls)
    return is_typed_dict(cls) if kind is None else bool(kind.names)


def _tuple_fields(cls: type) -> list[str]:
    kind = kind_of(cls)
    return list(kind.names) if kind is not None and kind.code is Code.NAMEDTUPLE else []


def name_in_stamps(cls: type) -> str:
    """Return the name of a class without its module, so that a move changes no stamp."""
    return short_name(given_names.get(cls, cls.__name__))


def _described(what: str, annotation: Any) -> list[tuple[str, list[str]]]:
    """Return the one or two entries of a declaration, before they are hashed."""
    texts = _alternatives(annotation)
    with contextlib.suppress(TypeError):  # An alias may reject its arguments.
        if (filled := _alternatives(annotation, fills_aliases=True)) != texts:
            return [(what, texts), (_FILLED + what, filled)]
    return [(what, texts)]


def _alternatives(
    annotation: Any,
    outer: tuple[Any, ...] = (),
    *,
    former_names: Mapping[type, str] | None = None,
    fills_aliases: bool = False,
) -> list[str]:
    """Return texts for an annotation that are the same for all its spellings, and in every version of Python.

    `outer` are the annotations around it. An alias is not described again within itself, because the text would grow
    exponentially. A class in `former_names` is described by the name that it has there.
    """
    if len(outer) == _LEVELS_MAX or any(annotation is one for one in outer):
        return []
    if fills_aliases and get_origin(annotation) is not None and annotation in outer:  # Filling makes new objects.
        return []
    outer += (annotation,)
    texts: set[str] = set()
    with contextlib.suppress(NameError):  # An alias names something that exists only for type checkers.
        for alternative in alternatives_of(annotation, fills_aliases=fills_aliases):
            origin = get_origin(alternative) or alternative
            if origin is Literal:
                texts.update(map(repr, get_args(alternative)))
            else:
                arguments = [
                    _alternatives(one, outer, former_names=former_names, fills_aliases=fills_aliases)
                    for one in get_args(alternative)
                ]
                name = (former_names or {}).get(origin, name_in_stamps(origin)) if isinstance(origin, type) else ""
                texts.add(f"{name}[{','.join(map('|'.join, arguments))}]")
    return sorted(texts)


def classes_held_by(value: object) -> Iterator[type]:
    """Yield the class of each record in a decoded value, once."""
    seen: set[type] = set()
    waiting: list[Any] = [value]
    while waiting:
        part = waiting.pop()
        cls: type = part.__class__
        kind = kind_of(cls)
        if kind is not None:
            waiting += [getattr(part, name, None) for name in kind.names]
            if cls not in seen:
                seen.add(cls)
                yield cls
        elif issubclass(cls, dict):
            waiting += [*part, *part.values()]
        elif cls in (list, tuple, set, frozenset, deque):
            waiting += part
