"""Fields that newer code has added to a record. Older code carries them along, and packs them again unchanged.

A record with a ``__dict__`` keeps them there, so that copies of it have them too. Any other record has no room, and
takes no weak reference either. Its fields are kept in a table, whose entry is removed once nothing else refers to the
record. A field that has the name of a method is kept under a `HiddenName`.
"""

import functools
import inspect
import sys
import weakref
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from types import FunctionType
from typing import Any, NamedTuple

from ringcast.errors import CodecError
from ringcast.interpreter.instructions import attributes_assigned_by
from ringcast.interpreter.memory import reference_count

from ...actors.methods import words_in
from .merged_keys import whole_dict

Fields = dict[Any, Any]
"""Values by field name; for a named tuple, by position."""


@dataclass(unsafe_hash=True)
class Undecoded:
    """An extension that cannot be decoded here, such as a record of an unknown class. It is packed as it came."""

    code: int
    payload: bytes = field(repr=False)
    reason: str = field(compare=False)
    is_spared: bool = field(default=False, compare=False, repr=False)
    """Whether it stands where no code of this process needs it."""
    loaded: object = field(default=None, compare=False, repr=False)
    """The value, if it was only held back because a record in it looks renamed."""
    doubts: Sequence[Doubt] = field(default=(), compare=False, repr=False)
    """Those records."""


class HiddenName(str):
    """The key in a ``__dict__`` of an unknown field that would hide a method. The codec packs the field's own name."""

    __slots__ = ()

    @classmethod
    def of(cls, name: str) -> HiddenName:
        """Return the key for a field."""
        return cls(f"__carried_{name}")

    @property
    def name(self) -> str:
        """The name of the field."""
        return self.removeprefix("__carried_")


def undecoded_in(value: object) -> Iterator[Undecoded]:
    """Yield each `Undecoded` in a value's lists and dicts. Any other container would itself be undecoded."""
    waiting: list[Any] = [value]
    while waiting:
        item = waiting.pop()
        if item.__class__ is Undecoded:
            yield item
        elif item.__class__ is list:
            waiting += item
        elif item.__class__ is dict:
            waiting += [*item, *item.values()]


def with_loaded(value: Any) -> Any:
    """Return a value in whose lists and dicts each `Undecoded` that is not spared is replaced by what it has loaded."""
    if value.__class__ is list:
        return list(map(with_loaded, value))
    if value.__class__ is dict:
        return whole_dict([(with_loaded(key), with_loaded(item)) for key, item in value.items()])
    return value.loaded if value.__class__ is Undecoded and not value.is_spared else value


class _Table:
    """The unknown fields of records without a ``__dict__``."""

    def __init__(self) -> None:
        self.entries: dict[int, tuple[object, Fields]] = {}
        self._uses_left = 0

    def put(self, record: object, fields: Fields) -> None:
        self._count_use()
        self.entries[id(record)] = record, fields

    def get(self, record: object) -> Fields:
        self._count_use()
        entry = self.entries.get(id(record))
        return {} if entry is None else entry[1]

    def _count_use(self) -> None:
        """Remove the records that only this table refers to, so rarely that a use takes constant time on average."""
        self._uses_left -= 1
        if self._uses_left < 0:
            unused = _references((object(), {}))
            for key, entry in self.entries.copy().items():
                if _references(entry) <= unused:
                    self.entries.pop(key, None)
            self._uses_left = len(self.entries) + 16


def _references(entry: tuple[object, Fields]) -> int:
    return reference_count(entry[0])


_table = _Table()
carried = _table.entries
"""Empty unless some record without a ``__dict__`` has unknown fields; a cheap test before `unknown_fields`."""

_received: weakref.WeakKeyDictionary[type, set[str]] = weakref.WeakKeyDictionary()
"""The unknown names that records with a ``__dict__`` came with. They differ from attributes that were set here."""


def unknown_fields(record: object) -> Fields:
    """Return the fields that came with a record although its class lacks them; none for any other value."""
    if keeps_them_in_dict(type(record)):
        names = _received.get(type(record))
        return {name: value for name, value in vars(record).items() if name in names} if names else {}
    return _table.get(record) if carried else {}


def has_any_been_carried() -> bool:
    """Return whether any record of this process may have unknown fields. In most processes, none ever has."""
    return bool(carried or _received)


def carry(record: object, fields: Fields) -> None:
    """Attach unknown fields to a record that nobody else has yet."""
    if keeps_them_in_dict(type(record)):
        names = _received.setdefault(type(record), set())
        attributes = vars(record)
        for name, value in fields.items():
            key = HiddenName.of(name) if _is_method(type(record), name) else name
            if key is not name:
                attributes.pop(name, None)
            names.add(key)
            attributes[key] = value
    else:
        _table.put(record, fields)


def reveal(record: object) -> None:
    """Put a record's unknown fields under their own names, where `migrate` looks for them."""
    for key in unknown_fields(record):
        if type(key) is HiddenName:
            vars(record)[key.name] = vars(record).pop(key)


def _is_method(cls: type, name: str) -> bool:
    """Return whether a class has a method that an instance's attribute of this name would hide."""
    kind = _class_of(next((vars(base)[name] for base in cls.__mro__ if name in vars(base)), None))
    return hasattr(kind, "__get__") and not hasattr(kind, "__set__")


def _class_of(member: object) -> type[object]:
    return type(member)


def keeps_them_in_dict(cls: type) -> bool:
    """Return whether the fields of a record class may be in its instances' ``__dict__``."""
    return cls.__dictoffset__ != 0 and tuple not in cls.__mro__ and not hasattr(cls, "__struct_fields__")


class Doubt(NamedTuple):
    """A stored record that has an unknown field and also lacks one of its class.

    Code that only adds fields causes one of the two: its records have more than older code knows, and older records
    have less than it knows. Both at once is what a renamed field looks like, whose value would become a default.
    `TypeStamp.require_no_renaming` decides whether it was one.
    """

    record: object
    name: str
    unknown: Sequence[str]
    missing: Sequence[str]
    is_whole: bool = False
    """Whether the record is the stored value itself, and not a part of it."""

    def error(self, *, can_migrate: bool = True) -> CodecError:
        """Return the refusal. Only some places have a `schema`."""
        remedy = "raise `schema` and convert it in `migrate`" if can_migrate else "give the class its old field back"
        return CodecError(
            f"the stored {self.name} has a field {min(self.unknown)!r} that the class lacks, and lacks its field "
            f"{self.missing[0]!r}, as if one were renamed. Run the code that wrote it, or {remedy}. If the fields are "
            "unrelated, run one release that declares both"
        )


_LIBRARIES = "builtins", "pydantic", "typing"
_mentioned: weakref.WeakKeyDictionary[type, frozenset[str]] = weakref.WeakKeyDictionary()


def is_attribute(cls: type, name: str) -> bool:
    """Return whether `name`, found in an instance's ``__dict__``, is not a field but set by the class's own code."""
    names = _mentioned.get(cls)
    if names is None:
        names = _mentioned[cls] = frozenset(_names_in(cls))
    return name in names or name.startswith("__")


def may_set(cls: type, name: str) -> bool:
    """Return whether a class could set an attribute that `is_attribute` misses: by a computed name, or by a helper."""
    for base in cls.__mro__ if keeps_them_in_dict(cls) else ():
        if base.__module__.partition(".")[0] not in _LIBRARIES:
            words = {word for member in list(vars(base).values()) for word in words_in(member)}
            module = getattr(sys.modules.get(base.__module__), "__dict__", {})
            if words & {name, "setattr", "vars", "__dict__"} or any(_is_foreign(module.get(word)) for word in words):
                return True
    return False


def _is_foreign(value: object) -> bool:
    """Return whether a value is code from outside the standard library."""
    module = value.__name__ if inspect.ismodule(value) else callable(value) and getattr(value, "__module__", None)
    return isinstance(module, str) and module.partition(".")[0] not in sys.stdlib_module_names


def _names_in(cls: type) -> Iterator[str]:
    """Yield the attributes that a class's methods assign, its cached properties, and its class attributes."""
    for base in cls.__mro__:
        if base.__module__.partition(".")[0] in _LIBRARIES:
            continue
        for name, member in list(vars(base).items()):  # ask only its type: a lazy proxy would build the class's schema
            if issubclass(kind := _class_of(member), functools.cached_property) or not hasattr(kind, "__get__"):
                yield name
            for function in (member.fget, member.fset) if issubclass(kind, property) else (member,):
                if isinstance(function, FunctionType):
                    yield from attributes_assigned_by(inspect.unwrap(function))
