"""Serialization of records: enums, dataclasses, named tuples, pydantic models and msgspec Structs.

A record is sent as its class's wire name and its fields. Dataclasses, named tuples and models are restored without
running the constructor, which already ran at the sender. A class may gain a field with a default while other nodes run
the older version. A field that the receiver cannot store is an error. Clients' records are built by `constructors`.

A class that customizes pickling (``__reduce__``, ``__getstate__``) or extends a built-in container is not a record,
because its fields do not fully describe it. pydantic and msgspec are used only if the process has already imported
them.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import inspect
import operator
import sys
import weakref
from collections.abc import Callable
from types import MappingProxyType, MemberDescriptorType
from typing import Any, cast

from ringcast.errors import CodecError
from ringcast.values import dataclass, state

from ...actors.naming import find_class, travels_by_value, wire_name
from .extensions import Code, TakeApart

COMBINATIONS_MAX = 10_000
"""Maximum combinations of one `enum.Flag` that peers may make this process cache."""

_BUILT_IN = (int, float, complex, str, bytes, bytearray, tuple, list, dict, set, frozenset)
_NAMES = frozenset({str})
_PLAIN_STATES = (object.__getstate__, getattr(dataclasses, "_dataclass_getstate", None), state)


def take_apart_record(cls: type[Any]) -> TakeApart | None:
    """Return the encoder for `cls`, or None if it is not a record class that can be found by name."""
    parts = content_of(cls)
    if parts is None or travels_by_value(cls):
        return None
    name = wire_name(cls)
    if find_class(name) is not cls:
        return None
    code, content = parts
    return code, lambda value: [name, content(value)]


def put_together_record(code: int, cls: type[Any], content: Any) -> object:
    """Rebuild a record of `cls` whose code is in `RECORD_CODES`."""
    return _PUT_TOGETHER[code](cls, content)


def content_of(cls: type[Any]) -> TakeApart | None:
    """Return an encoder for the fields of `cls` without the class name, or None if it is not a record class."""
    if issubclass(cls, enum.Enum):
        by_value = issubclass(cls, enum.Flag)  # flag combinations have no names
        return Code.ENUM, operator.attrgetter("value" if by_value else "name")
    if derives(cls, "pydantic", "BaseModel"):
        return Code.MODEL, lambda value: value.__getstate__()
    if derives(cls, "msgspec", "Struct"):
        return Code.STRUCT, lambda value: {name: getattr(value, name) for name in value.__struct_fields__}
    if is_namedtuple(cls):
        return Code.NAMEDTUPLE, lambda value: [list(value), getattr(value, "__dict__", None)]
    if dataclasses.is_dataclass(cls) and _has_only_fields(cls):
        return Code.DATACLASS, _dataclass_content(cls)
    return None


def is_namedtuple(cls: type[Any]) -> bool:
    """Return whether `cls` is a named tuple class without custom pickling."""
    return _is_pickled_plainly(cls) and "_fields" in dir(cls) and issubclass(cls, tuple)


def derives(cls: type[Any], module: str, name: str) -> bool:
    """Return whether `cls` derives from ``module.name``, without importing the module."""
    base: object = getattr(sys.modules.get(module), name, None)
    return isinstance(base, type) and issubclass(cls, base)


def _has_only_fields(cls: type[Any]) -> bool:
    return (
        not issubclass(cls, _BUILT_IN) and _is_pickled_plainly(cls) and getattr(cls, "__getstate__") in _PLAIN_STATES  # noqa: B009
    )


def _is_pickled_plainly(cls: type[Any]) -> bool:
    plain: Any = object
    return cls.__reduce_ex__ is plain.__reduce_ex__ and cls.__reduce__ is plain.__reduce__


def _slots(cls: type[Any]) -> list[str]:
    """Return the names of the fields that are kept in slots, not in the instance's ``__dict__``."""
    names = cast("dict[str, object]", cast("Any", cls).__dataclass_fields__)
    return [name for name in names if isinstance(inspect.getattr_static(cls, name, None), MemberDescriptorType)]


def keeps_all_in_dict(cls: type[Any]) -> bool:
    """Return whether a dataclass stores all its fields in ``__dict__``."""
    return cls.__dictoffset__ != 0 and not _slots(cls)


def is_frozen_record(cls: type[Any]) -> bool:
    """Return whether `cls` is a frozen dataclass without slots, cached properties or custom pickling."""
    return (
        dataclasses.is_dataclass(cls)
        and cast("Any", cls).__dataclass_params__.frozen
        and _has_only_fields(cls)
        and keeps_all_in_dict(cls)
        and not any(
            isinstance(member, functools.cached_property) for base in cls.__mro__ for member in vars(base).values()
        )
    )


def _dataclass_content(cls: type[Any]) -> Callable[[Any], object]:
    slots = _slots(cls)
    has_dict = cls.__dictoffset__ != 0

    def content(value: Any) -> dict[str, object]:
        found: dict[str, object] = dict(cast("dict[str, object]", vars(value))) if has_dict else {}
        found.pop("__orig_class__", None)  # set by `typing` on instances created as `Page[int](…)`
        for name in slots:
            if hasattr(value, name):
                found[name] = getattr(value, name)
        return found

    return content


def _enum(cls: type[Any], content: Any) -> object:
    if not issubclass(cls, enum.Enum):
        raise CodecError(f"{cls!r} is not an Enum here")
    known = cls._value2member_map_
    if issubclass(cls, enum.Flag) and len(known) > COMBINATIONS_MAX and content not in known:
        # Python caches combinations permanently; newer versions cache even those with unknown bits.
        raise CodecError(f"more than {COMBINATIONS_MAX} combinations of {wire_name(cls)} have come")
    return cls[content] if isinstance(content, str) else cls(content)


@dataclass(frozen=True, slots=True)
class _Layout:
    """The field layout of a dataclass.

    Attributes:
        fields: The fields by name, in definition order.
        slots: The names of the fields stored in slots.
    """

    fields: dict[str, dataclasses.Field[Any]]
    slots: frozenset[str]


_layouts: weakref.WeakKeyDictionary[type[Any], _Layout] = weakref.WeakKeyDictionary()


def _layout_of(cls: type[Any]) -> _Layout:
    layout = _layouts.get(cls)
    if layout is None:
        if not dataclasses.is_dataclass(cls) or not _has_only_fields(cls):
            raise CodecError(f"{cls!r} is not a dataclass here")
        layout = _Layout({field.name: field for field in dataclasses.fields(cls)}, frozenset(_slots(cls)))
        _layouts[cls] = layout
    return layout


def fields_of(cls: type[Any]) -> dict[str, dataclasses.Field[Any]]:
    """Return the fields of a dataclass, by name.

    Raises:
        CodecError: If `cls` is not a dataclass that its fields fully describe.
    """
    return _layout_of(cls).fields


def _dataclass(cls: type[Any], content: dict[str, object]) -> object:
    layout = _layout_of(cls)
    check_names(content)
    record = object.__new__(cls)
    attributes: dict[str, object] | None = getattr(record, "__dict__", None)
    if attributes is not None and not layout.slots:
        attributes.update(content)
    else:
        for name, value in content.items():
            if name in layout.slots:
                object.__setattr__(record, name, value)
            elif attributes is not None:
                attributes[name] = value
            else:
                raise CodecError(f"{wire_name(cls)} has no field {name!r} here: is this node older?")
    if not content.keys() >= layout.fields.keys():
        for name, field in layout.fields.items():
            if name not in content:
                _set_default(record, field)
    return record


def check_names(fields: Any) -> None:
    """Raise `CodecError` unless `fields` is a dict with str keys."""
    if type(fields) is not dict or not _NAMES.issuperset(map(type, cast("dict[object, object]", fields))):
        raise CodecError("a received record is malformed: its fields have no names")


def _set_default(record: object, field: dataclasses.Field[Any]) -> None:
    if field.default is not dataclasses.MISSING:
        value = field.default
    elif field.default_factory is not dataclasses.MISSING:
        value = field.default_factory()
    elif not field.init:
        return  # the field was unset at the sender too
    else:
        raise CodecError(f"field {field.name!r} of {wire_name(type(record))} did not come and has no default")
    object.__setattr__(record, field.name, value)


def _namedtuple(cls: type[Any], content: Any) -> object:
    items, attributes = content
    if attributes is not None:
        check_names(attributes)
    if not is_namedtuple(cls) or len(items) != len(cast("Any", cls)._fields):
        raise CodecError(f"{cls!r} is not a named tuple of {len(items)} fields here")
    record = cast("object", cast("Any", tuple).__new__(cls, items))
    if attributes:
        vars(record).update(attributes)
    return record


def _model(cls: type[Any], content: dict[str, Any]) -> object:
    if not derives(cls, "pydantic", "BaseModel"):
        raise CodecError(f"{cls!r} is not a pydantic model here")
    check_names(content)
    fields = content["__dict__"]
    check_names(fields)
    for name, field in cast("Any", cls).model_fields.items():
        if name not in fields:
            if field.is_required():
                raise CodecError(f"field {name!r} of {wire_name(cls)} did not come, and has no default")
            fields[name] = field.get_default(call_default_factory=True)
    model: Any = cast("Any", cls).__new__(cls)
    model.__setstate__(content)
    return cast("object", model)


def _struct(cls: type[Any], content: dict[str, Any]) -> object:
    if not derives(cls, "msgspec", "Struct"):
        raise CodecError(f"{cls!r} is not a msgspec Struct here")
    check_names(content)
    return cls(**content)


_PUT_TOGETHER: MappingProxyType[int, Callable[[type, Any], object]] = MappingProxyType(
    {
        Code.ENUM: _enum,
        Code.DATACLASS: _dataclass,
        Code.NAMEDTUPLE: _namedtuple,
        Code.MODEL: _model,
        Code.STRUCT: _struct,
    }
)
RECORD_CODES = frozenset(_PUT_TOGETHER)
