"""Serialization of records: enums, dataclasses, named tuples, pydantic models and msgspec Structs.

A record is sent as its class's wire name and its fields. `kind_of` returns the `RecordKind` that takes it apart, and
restores it without the constructor, which already ran at the sender. A class may gain a field with a default while
other nodes run the older version. These carry it along; see `unknown_fields`. Clients' records go to `constructors`.

An optional third part is a dict of *extras*: ``attributes`` that are neither fields nor in a dataclass's ``__dict__``,
the ``value`` of an open enum's member, the ``bits`` of a stored flag by their names, and the ``definition`` of a
script's class.

A class that customizes pickling (``__reduce__``, ``__getstate__``) or extends a built-in container is not a record,
because its fields do not fully describe it. pydantic and msgspec are used only if the process has already imported
them.
"""

import weakref
from typing import Any

from ringcast.errors import CodecError

from ...actors.naming import fallback_name, importable_name
from .dataclass_kind import DataclassKind
from .enum_kind import EnumKind
from .extensions import TakeApart
from .msgspec_kind import StructKind
from .pydantic_kind import ModelKind, PydanticDataclassKind
from .record_kind import RecordKind
from .record_kind import derives as derives
from .tuple_kind import TupleKind

_KINDS: tuple[type[RecordKind], ...] = (
    EnumKind,
    ModelKind,
    StructKind,
    TupleKind,
    PydanticDataclassKind,
    DataclassKind,
)
"""A class is of the first kind that describes it: an enum may also be a dataclass."""

_TITLES: dict[int, str] = {kind.code: kind.title for kind in _KINDS}
RECORD_CODES = frozenset(_TITLES)

_kinds: weakref.WeakKeyDictionary[type, type[RecordKind]] = weakref.WeakKeyDictionary()
"""It holds no instance of a kind, which would keep its class alive."""


def kind_of(cls: object) -> RecordKind | None:
    """Return the description of a record class; None for any other class, and for a hint that is no class."""
    if not isinstance(cls, type):
        return None
    kind = _kinds.get(cls)
    if kind is None:
        kind = next((one for one in _KINDS if one.describes(cls)), None)
        if kind is None:
            return None
        _kinds[cls] = kind
    return kind(cls)


def kind_sent_as(code: int, cls: type) -> RecordKind:
    """Return the description of a class whose record came with this code; raise `CodecError` if it has another."""
    kind = kind_of(cls)
    if kind is None or kind.code != code:
        raise CodecError(
            f"{cls!r} is not {_TITLES[code]} here: the value was written with another definition of the class"
        )
    return kind


def name_in_messages(cls: type[Any], *, has_pickle: bool) -> str | None:
    """Return the class name under which a record or exception is sent; None if it has to be pickled."""
    name = importable_name(cls)
    if name is not None or has_pickle:
        return name
    if derives(cls, "pydantic", "BaseModel") and (generic := cls.__pydantic_generic_metadata__["origin"]):
        return name_in_messages(generic, has_pickle=False)  # `Page[int](…)` equals `Page(…)`
    return fallback_name(cls)


def take_apart_record(cls: type[Any], name: str, *, is_for_store: bool = False) -> TakeApart | None:
    """Return the encoder that sends instances of `cls` under `name`, or None if it is not a record class."""
    kind = kind_of(cls)
    if kind is None:
        return None
    code = kind.code
    content = kind.content_getter()
    if extras := kind.stored_extras_getter() if is_for_store else kind.extras_getter():
        return code, lambda value: [name, content(value), more] if (more := extras(value)) else [name, content(value)]
    return code, lambda value: [name, content(value)]


def content_of(cls: type[Any]) -> TakeApart | None:
    """Return an encoder for the fields of `cls` without the class name, or None if it is not a record class."""
    kind = kind_of(cls)
    return None if kind is None else (kind.code, kind.content_getter())
