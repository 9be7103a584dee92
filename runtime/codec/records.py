"""Serialization of records: enums, dataclasses, named tuples, pydantic models and msgspec Structs.

A record is sent as its class's wire name and its fields. Dataclasses, named tuples and models are restored without
running the constructor, which already ran at the sender. A class may gain a field with a default while other nodes run
the older version. These carry it along; see `unknown_fields`. Clients' records are built by `constructors`.

An optional third part, which release 0.1.0 ignores, is a dict of *extras*: ``attributes`` that are neither fields nor
in a dataclass's ``__dict__``, the ``value`` of an open enum's member, and the ``definition`` of a script's class.

A class that customizes pickling (``__reduce__``, ``__getstate__``) or extends a built-in container is not a record,
because its fields do not fully describe it. pydantic and msgspec are used only if the process has already imported
them.
"""

from __future__ import annotations

import copy
import dataclasses
import enum
import functools
import inspect
import operator
import sys
import weakref
from collections.abc import Callable, Collection
from dataclasses import dataclass
from types import MappingProxyType, MemberDescriptorType
from typing import Any, cast

from ringcast.errors import CodecError

from ...actors.naming import fallback_name, importable_name, wire_name
from .extensions import Code, TakeApart
from .unknown_fields import Fields, carried, carry, is_attribute, keeps_them_in_dict, unknown_fields

COMBINATIONS_MAX = 10_000
"""Maximum combinations of one `enum.Flag` that peers may make this process cache."""

_BUILT_IN = (int, float, complex, str, bytes, bytearray, tuple, list, dict, set, frozenset)
_TYPE_ARGUMENTS = "__orig_class__"
"""The attribute that `typing` sets on an instance created as ``Page[int](…)``. It is not sent."""

_NAMES = frozenset({str})
_PLAIN_STATES = (object.__getstate__, getattr(dataclasses, "_dataclass_getstate", None))


def name_in_messages(cls: type[Any], *, has_pickle: bool) -> str | None:
    """Return the class name under which a record or exception is sent; None if it has to be pickled."""
    name = importable_name(cls)
    if name is not None or has_pickle:
        return name
    if derives(cls, "pydantic", "BaseModel") and (generic := cls.__pydantic_generic_metadata__["origin"]):
        return name_in_messages(generic, has_pickle=False)  # `Page[int](…)` equals `Page(…)`
    return fallback_name(cls)


def take_apart_record(cls: type[Any], name: str) -> TakeApart | None:
    """Return the encoder that sends instances of `cls` under `name`, or None if it is not a record class."""
    parts = content_of(cls)
    if parts is None:
        return None
    code, content = parts
    if extras := extras_of(code, cls):
        return code, lambda value: [name, content(value), more] if (more := extras(value)) else [name, content(value)]
    return code, lambda value: [name, content(value)]


def extras_of(code: int, cls: type[Any]) -> Callable[[Any], dict[str, object]] | None:
    """Return a function that gives a record's extras, or None if instances of `cls` have none."""

    def attributes(found: dict[str, object]) -> dict[str, object]:
        found.pop(_TYPE_ARGUMENTS, None)
        return {"attributes": found} if found else {}

    if code == Code.DATACLASS and (slots := _other_slots(cls)):
        return lambda value: attributes(slot_values(value, slots))
    if code == Code.STRUCT and cls.__struct_config__.dict:
        return lambda value: attributes(dict(value.__dict__))
    if code == Code.ENUM and cls._missing_.__module__ != "enum":  # it may have added the member at the sender only
        return lambda member: {"value": member._value_} if isinstance(member._value_, str | int) else {}
    return None


def record_builder(code: int, cls: type[Any], general: Callable[[Any], object]) -> Callable[[Any], object]:
    """Return a function that rebuilds records of one class. It calls `general` unless they have exactly its fields."""
    if code == Code.ENUM:
        return functools.partial(_enum, cls)
    if code == Code.MODEL and is_plain_model(cls):
        return _model_builder(cls, general)
    if code != Code.DATACLASS:
        return general
    layout = layout_of(cls)
    names, new = frozenset(layout.fields), object.__new__

    def into_dict(content: dict[str, object]) -> object:
        if type(content) is not dict or content.keys() != names:
            return general(content)
        record = new(cls)
        record.__dict__.update(content)
        return record

    def into_slots(content: dict[str, object]) -> object:
        if type(content) is not dict or content.keys() != names:
            return general(content)
        record = new(cls)
        for name, set_slot in setters:
            set_slot(record, content[name])
        return record

    setters = [(name, inspect.getattr_static(cls, name).__set__) for name in layout.slots]
    return into_slots if layout.slots == names else into_dict if keeps_all_in_dict(cls) else general


def is_plain_model(cls: type[Any]) -> bool:
    """Return whether `cls` is a pydantic model that is fully described by the four slots of ``BaseModel``."""
    base = getattr(sys.modules.get("pydantic"), "BaseModel", None)
    methods = ("__new__", "__getstate__", "__setstate__")
    return derives(cls, "pydantic", "BaseModel") and all(getattr(cls, name) is getattr(base, name) for name in methods)


def model_maker(cls: type[Any]) -> Callable[[Any, Any, Any, Any], object]:
    """Return a function that makes a plain model from its fields, their set names, extra fields and private ones."""
    new = object.__new__
    slots: dict[str, Any] = sys.modules["pydantic"].BaseModel.__dict__
    set_fields, set_names, set_extra, set_private = (
        slots[name].__set__
        for name in ("__dict__", "__pydantic_fields_set__", "__pydantic_extra__", "__pydantic_private__")
    )

    def make(fields: Any, names: Any, extra: Any, private: Any) -> object:
        model = new(cls)
        set_fields(model, fields)
        set_names(model, names)
        set_extra(model, extra)
        set_private(model, private)
        return model

    return make


def _model_builder(cls: type[Any], general: Callable[[Any], object]) -> Callable[[Any], object]:
    if cls.__private_attributes__:
        return general
    names, make = frozenset(cls.model_fields), model_maker(cls)

    def build(content: Any) -> object:
        fields = content["__dict__"]
        if fields.__class__ is not dict or fields.keys() != names or len(content) != 4:
            return general(content)
        return make(fields, content["__pydantic_fields_set__"], content["__pydantic_extra__"], None)

    return build


def restore_attributes(record: object, attributes: dict[str, object]) -> None:
    """Set the ``attributes`` of a record's extras, except those for which its class has no room."""
    check_names(attributes)
    slots = slot_names(type(record))
    for name, value in attributes.items():
        if name in slots:
            object.__setattr__(record, name, value)
        elif hasattr(record, "__dict__"):
            vars(record)[name] = value


def fields_in(code: int, content: Any) -> Fields:
    """Return the part of a dataclass's, model's or Struct's content that holds its fields by name."""
    fields: Fields = content["__dict__"] if code == Code.MODEL else content
    return fields


def declared_names(code: int, cls: type[Any]) -> Collection[str]:
    """Return the names of the fields of a dataclass, model or Struct."""
    if code == Code.DATACLASS:
        return fields_of(cls)
    names: Collection[str] = cls.model_fields if code == Code.MODEL else cls.__struct_fields__
    return names


def unknown_in(code: int, cls: type[Any], content: Any) -> Fields:
    """Return the fields in a record's content that `cls` does not have."""
    if code == Code.ENUM:
        return {}
    if code == Code.NAMEDTUPLE:
        items: list[object] = content[0]
        return {index: items[index] for index in range(len(cls._fields), len(items))}
    fields, names = fields_in(code, content), declared_names(code, cls)
    unknown = {name: value for name, value in fields.items() if name not in names}
    if unknown and keeps_them_in_dict(cls):
        return {name: value for name, value in unknown.items() if not is_attribute(cls, name)}
    return unknown


def missing_in(code: int, cls: type[Any], content: Any) -> list[str]:
    """Return the fields that a record's content lacks, and that each instance of `cls` has.

    A named tuple's content has no names to compare.
    """
    if code in (Code.ENUM, Code.NAMEDTUPLE):
        return []
    optional = unset_fields(cls) if code == Code.DATACLASS else {}
    return [name for name in declared_names(code, cls) if name not in fields_in(code, content) and name not in optional]


def unset_fields(cls: type[Any]) -> dict[str, object]:
    """Return the fields that a dataclass's constructor may leave unset, with their defaults or ``MISSING``."""
    fields = fields_of(cls).items()
    return {name: it.default for name, it in fields if not it.init and it.default_factory is dataclasses.MISSING}


def put_together_record(code: int, cls: type[Any], content: Any) -> object:
    """Rebuild a record of `cls` whose code is in `RECORD_CODES`."""
    return _PUT_TOGETHER[code](cls, content)


def content_of(cls: type[Any]) -> TakeApart | None:
    """Return an encoder for the fields of `cls` without the class name, or None if it is not a record class."""
    if issubclass(cls, enum.Enum):
        by_value = issubclass(cls, enum.Flag)  # flag combinations have no names
        return Code.ENUM, operator.attrgetter("value") if by_value else _member_content
    if derives(cls, "pydantic", "BaseModel"):
        return Code.MODEL, cast("Any", cls).__getstate__
    if derives(cls, "msgspec", "Struct"):
        return Code.STRUCT, _struct_content
    if is_namedtuple(cls):
        return Code.NAMEDTUPLE, _namedtuple_content
    if dataclasses.is_dataclass(cls) and _has_only_fields(cls):
        return Code.DATACLASS, _dataclass_content(cls)
    return None


def _struct_content(value: Any) -> Fields:
    fields = {name: getattr(value, name) for name in value.__struct_fields__}
    return fields | unknown_fields(value) if carried else fields


def _namedtuple_content(value: Any) -> list[object]:
    return [[*value, *unknown_fields(value).values()] if carried else list(value), getattr(value, "__dict__", None)]


def _member_content(member: enum.Enum) -> object:
    """Return an enum member's name, or ``[value]`` for one that ``_missing_`` has created."""
    name = getattr(member, "_name_", "")
    return name if type(member)._member_map_.get(name) is member else [member._value_]


def is_namedtuple(cls: type[Any]) -> bool:
    """Return whether `cls` is a named tuple class without custom pickling."""
    return _is_pickled_plainly(cls) and hasattr(cls, "_fields") and issubclass(cls, tuple)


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


def slot_names(cls: type[Any]) -> list[str]:
    """Return the attribute names of the ``__slots__`` of a class and all its bases."""
    members = (item for base in cls.__mro__ if "__slots__" in vars(base) for item in vars(base).items())
    return [name for name, member in members if isinstance(member, MemberDescriptorType)]


def slot_values(value: object, slots: list[str]) -> dict[str, object]:
    """Return the values of those `slots` that are set."""
    try:
        return {name: getattr(value, name) for name in slots}
    except AttributeError:
        return {name: getattr(value, name) for name in slots if hasattr(value, name)}


def _other_slots(cls: type[Any]) -> list[str]:
    return [name for name in slot_names(cls) if name not in cls.__dataclass_fields__]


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
        and not _other_slots(cls)
        and not any(
            isinstance(member, functools.cached_property) for base in cls.__mro__ for member in vars(base).values()
        )
    )


def _dataclass_content(cls: type[Any]) -> Callable[[Any], object]:
    slots = _slots(cls)
    if cls.__dictoffset__ == 0:
        return lambda value: slot_values(value, slots) | unknown_fields(value) if carried else slot_values(value, slots)
    if not slots and not hasattr(cls, "__class_getitem__"):
        return vars

    def content(value: Any) -> dict[str, object]:
        found: dict[str, object] = value.__dict__ | slot_values(value, slots)
        found.pop(_TYPE_ARGUMENTS, None)
        return found

    return content


def _enum(cls: type[Any], content: Any) -> object:
    if not issubclass(cls, enum.Enum):
        raise CodecError(f"{cls!r} is not an Enum here")
    if isinstance(content, str):
        return cls[content]
    [value] = cast("list[object]", content) if isinstance(content, list) else [content]
    known = cls._value2member_map_
    if len(known) > COMBINATIONS_MAX and value not in known:
        # Python caches combinations permanently; newer versions cache even those with unknown bits.
        raise CodecError(f"more than {COMBINATIONS_MAX} combinations of {wire_name(cls)} have come")
    return cls(value)


@dataclass(frozen=True, slots=True)
class Layout:
    """The field layout of a dataclass.

    Attributes:
        fields: The fields by name, in definition order.
        slots: The names of the fields stored in slots.
    """

    fields: dict[str, dataclasses.Field[Any]]
    slots: frozenset[str]


_layouts: weakref.WeakKeyDictionary[type[Any], Layout] = weakref.WeakKeyDictionary()


def layout_of(cls: type[Any]) -> Layout:
    """Return the cached layout of a dataclass; raise `CodecError` for any other class."""
    layout = _layouts.get(cls)
    if layout is None:
        if not dataclasses.is_dataclass(cls) or not _has_only_fields(cls):
            raise CodecError(f"{cls!r} is not a dataclass here")
        layout = Layout({field.name: field for field in dataclasses.fields(cls)}, frozenset(_slots(cls)))
        _layouts[cls] = layout
    return layout


def fields_of(cls: type[Any]) -> dict[str, dataclasses.Field[Any]]:
    """Return the fields of a dataclass, by name.

    Raises:
        CodecError: If `cls` is not a dataclass that its fields fully describe.
    """
    return layout_of(cls).fields


def _dataclass(cls: type[Any], content: dict[str, object]) -> object:
    layout = layout_of(cls)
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
    if not content.keys() >= layout.fields.keys():
        for name, field in layout.fields.items():
            if name not in content:
                _set_default(record, field)
    return _with_unknown(record, Code.DATACLASS, content)


def _with_unknown(record: object, code: int, content: Any) -> object:
    if unknown := unknown_in(code, type(record), content):
        carry(record, unknown)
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
        raise CodecError(f"field {field.name!r} of {wire_name(type(record))} is missing and has no default")
    object.__setattr__(record, field.name, value)


def namedtuple_items(cls: type[Any], items: Any) -> list[object]:
    """Fit received items to a named tuple class: drop those beyond its fields, and fill in missing defaults."""
    received = cast("list[object]", items)
    if type(received) is not list or not is_namedtuple(cls):
        raise CodecError(f"{cls!r} is not a named tuple with the received fields here")
    try:
        return received[: len(cls._fields)] + [cls._field_defaults[name] for name in cls._fields[len(received) :]]
    except KeyError:
        raise CodecError(f"{cls!r} is not a named tuple of {len(received)} fields here") from None


def _namedtuple(cls: type[Any], content: Any) -> object:
    items, attributes = content
    if attributes is not None:
        check_names(attributes)
    record = cast("object", cast("Any", tuple).__new__(cls, namedtuple_items(cls, items)))
    if attributes:
        vars(record).update(attributes)
    return _with_unknown(record, Code.NAMEDTUPLE, content)


def _model(cls: type[Any], content: dict[str, Any]) -> object:
    if not derives(cls, "pydantic", "BaseModel"):
        raise CodecError(f"{cls!r} is not a pydantic model here")
    check_names(content)
    fields = content["__dict__"]
    check_names(fields)
    for name, field in cast("Any", cls).model_fields.items():
        if name not in fields:
            if field.is_required():
                raise CodecError(f"field {name!r} of {wire_name(cls)} is missing and has no default")
            fields[name] = field.get_default(call_default_factory=True)
    model: Any = cast("Any", cls).__new__(cls)
    model.__setstate__(content)
    _set_private_defaults(model)
    return _with_unknown(model, Code.MODEL, content)


def _set_private_defaults(model: Any) -> None:
    """Give a model the private attributes that its class has gained since it was packed."""
    private: dict[str, object] = getattr(model, "__pydantic_private__", None) or {}
    for name, declared in model.__private_attributes__.items():
        if name not in private:
            default = declared.default_factory() if declared.default_factory else copy.deepcopy(declared.default)
            if default is not sys.modules["pydantic_core"].PydanticUndefined:
                object.__setattr__(model, "__pydantic_private__", private := private | {name: default})


def _struct(cls: type[Any], content: dict[str, Any]) -> object:
    if not derives(cls, "msgspec", "Struct"):
        raise CodecError(f"{cls!r} is not a msgspec Struct here")
    check_names(content)
    known = {name: content[name] for name in cls.__struct_fields__ if name in content}
    struct = cls(**known)
    if hasattr(cls, "__post_init__"):  # it has run at the sender too, and must not convert a field twice
        for name, value in known.items():
            sys.modules["msgspec"].structs.force_setattr(struct, name, value)
    return struct if len(known) == len(content) else _with_unknown(struct, Code.STRUCT, content)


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
