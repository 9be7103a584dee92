"""Compares values with the types that the code declares for them.

Only a clear difference is reported. An annotation is judged if it names a class whose instances can be stored. Any
other may not mean `isinstance`: an actor's class stands for its ref, and pydantic's ``ImportString`` for anything.
Descriptions name types and fields, and never a stored value.
"""

import contextlib
import enum
from collections import Counter, OrderedDict, abc, defaultdict, deque
from collections.abc import Iterator
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from ipaddress import IPv4Address, IPv4Interface, IPv4Network, IPv6Address, IPv6Interface, IPv6Network
from pathlib import Path, PurePath
from types import NoneType
from typing import Annotated, Any, Literal, NamedTuple, TypeVar, Union, Unpack, cast, get_args, get_origin
from uuid import UUID

from ...actors.actor import Actor
from .adapters import adapter_of
from .containers import CONTAINERS
from .extensions import OF_TYPE
from .hints import hints_of
from .records import derives, kind_of
from .registered import registered

_SCALARS = frozenset({NoneType, bool, int, float, str, bytes, Decimal, UUID, date, datetime, time, timedelta})
_COLLECTIONS: tuple[type, ...] = (list, tuple, set, frozenset, deque, abc.Sequence, abc.MutableSequence, abc.Set)
_MAPPINGS: tuple[type, ...] = (dict, abc.Mapping, abc.MutableMapping)

_ACCEPTED: dict[type, tuple[type, ...]] = {
    **{cls: (cls,) for cls in (*_SCALARS, *_COLLECTIONS, *_MAPPINGS)},
    float: (float, int),
    bytes: (bytes, bytearray, memoryview),
    Path: (PurePath,),
}
"""The most common classes, each with the classes of the values that fit it."""

_OTHER_COLLECTIONS: tuple[type, ...] = (abc.Iterable, abc.Collection, abc.MutableSet)
_OTHER_MAPPINGS: tuple[type, ...] = (Counter, OrderedDict, defaultdict)

_VALIDATED_AS: dict[str, tuple[type, ...]] = {
    "EmailStr": (str,),
    "IPvAnyAddress": (IPv4Address, IPv6Address),
    "IPvAnyInterface": (IPv4Interface, IPv6Interface),
    "IPvAnyNetwork": (IPv4Network, IPv6Network),
    **dict.fromkeys(("FutureDate", "PastDate"), (date,)),
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "FutureDatetime", "PastDatetime"), (datetime,)),
}
"""The names of pydantic's classes that have no instances, each with the classes of the values that it stands for."""

_IS_AWARE = {"AwareDatetime": True, "NaiveDatetime": False}

FieldOfClass = tuple[type, str]
"""A record class or a `TypedDict`, and the name of one of its fields."""

Declarations = tuple[FieldOfClass | None, ...]
"""The fields whose annotations apply to a part of a value. None stands for the annotation of the whole value."""


class TypeDifference(NamedTuple):
    """A part of a value that does not fit its annotation."""

    description: str
    declared_by: Declarations


class TypeComparison:
    """Compares values with annotations. It caches those of the record classes that it meets, and keeps these alive."""

    def __init__(self, *, judges_all: bool = True) -> None:
        """Without `judges_all`, judge only records, registered classes and the most common standard ones."""
        self._judges_all = judges_all
        self._annotations: dict[type, dict[str, Any]] = {}

    def differences(self, value: object, annotation: object, name: str) -> list[TypeDifference]:
        """Return the distinct differences in a value, which the descriptions call `name`."""
        distinct: dict[TypeDifference, None] = {}
        # Annotations and attributes can run any code. What cannot be compared is no clear difference.
        with contextlib.suppress(Exception):
            for difference in self._differences(value, annotation, name, (None,)):
                distinct[difference] = None
        return list(distinct)

    def _differences(self, value: Any, annotation: Any, path: str, by: Declarations) -> Iterator[TypeDifference]:
        cls: type = value.__class__
        if cls is annotation and cls in _SCALARS:
            return
        alternatives = list(alternatives_of(annotation, fills_aliases=self._judges_all))
        fitting = [one for one in alternatives if self.may_be(value, one)]
        if not fitting:
            declared = " | ".join(map(_name_of, alternatives))
            is_literal = any(get_origin(one) is Literal and cls in map(type, get_args(one)) for one in alternatives)
            stored = f"another {_name_of(cls)}" if is_literal else _name_of(cls)
            if cls is tuple and any(get_origin(one) is tuple for one in alternatives):
                stored = "a tuple of another length"
            if cls is datetime and any(getattr(one, "__name__", "") in _IS_AWARE for one in alternatives):
                stored = f"a datetime {'without' if value.utcoffset() is None else 'with'} a time zone"
            yield TypeDifference(f"{path} is stored as {stored}, but declared as {declared}", by)
        elif cls not in _SCALARS:
            # In a union such as `list[int] | list[str]`, the closest alternative counts.
            yield from min((list(self._inner_differences(value, one, path, by)) for one in fitting), key=len)

    def _inner_differences(self, value: Any, annotation: Any, path: str, by: Declarations) -> Iterator[TypeDifference]:
        cls: type = value.__class__
        if kind_of(cls) is not None:
            for name, declared, field_by in self.fields_of(value, annotation, by):
                yield from self._differences(getattr(value, name), declared, f"{path}.{name}", field_by)
        elif is_typed_dict(annotation):
            # A dict has no class of its own, so the annotation that has made it a `TypedDict` applies as well.
            for name, declared in self.annotations_of(annotation).items():
                if name in value:
                    yield from self._differences(value[name], declared, f"{path}[{name!r}]", (*by, (annotation, name)))
        else:
            is_judged = self._judges_all or get_origin(annotation) in _ACCEPTED
            for item, declared, step in item_annotations(value, annotation if is_judged else Any):
                yield from self._differences(item, declared, path + step, by)

    def fields_of(self, record: Any, annotation: Any, by: Declarations) -> Iterator[tuple[str, Any, Declarations]]:
        """Yield the name, annotation and declarations of each field of a record that stands at `annotation`."""
        cls: type = record.__class__
        is_generic = self._judges_all and get_origin(annotation) is cls
        # pydantic makes a class for `Page[int]`, whose records load as `Page`.
        is_model = self._judges_all and _generic_model(annotation) is (_generic_model(cls) or cls)
        for name, declared in self.annotations_of(cls).items():
            if hasattr(record, name):
                filled = _filled(declared, annotation) if is_generic else declared
                if is_model and (given := self.annotations_of(annotation).get(name, declared)) != declared:
                    filled = given
                # The annotation that gives the type arguments applies to the fields that use them.
                yield name, filled, ((cls, name),) if filled is declared else (*by, (cls, name))

    def may_be(self, value: object, annotation: Any) -> bool:
        """Return whether a value may fit an annotation that is no union, regardless of its items and fields."""
        return _may_be_common(value, annotation) and (not self._judges_all or _may_be_other(value, annotation))

    def annotations_of(self, cls: type) -> dict[str, Any]:
        """Return the annotations of a record class or a `TypedDict`."""
        if cls not in self._annotations:
            annotations = field_annotations(cls)
            # A Struct's default of None counts only here. In `field_annotations` it would change stored stamps.
            names = reversed(getattr(cls, "__struct_fields__", ()))
            for name, default in zip(names, reversed(getattr(cls, "__struct_defaults__", ())), strict=False):
                if default is None and name in annotations:
                    annotations[name] = annotations[name] | None
            self._annotations[cls] = annotations
        return self._annotations[cls]


def alternatives_of(annotation: Any, *, fills_aliases: bool = False) -> Iterator[Any]:
    """Yield the members of a union, or else the annotation itself, without aliases and metadata.

    The arguments of a generic alias replace its type variables only with `fills_aliases`. Stored stamps lack them.
    """
    origin = get_origin(annotation)
    if origin is Union:
        for member in get_args(annotation):
            yield from alternatives_of(member, fills_aliases=fills_aliases)
    elif origin is Annotated:
        yield from alternatives_of(get_args(annotation)[0], fills_aliases=fills_aliases)
    elif hasattr(annotation, "__supertype__"):  # a `NewType`
        yield from alternatives_of(annotation.__supertype__, fills_aliases=fills_aliases)
    elif hasattr(annotation, "__value__"):  # a `type` statement
        meant = _filled(annotation.__value__, annotation) if fills_aliases else annotation.__value__
        yield from alternatives_of(meant, fills_aliases=fills_aliases)
    else:
        yield NoneType if annotation is None else annotation


def _filled(hint: Any, generic: Any) -> Any:
    """Return a hint with the type arguments of `generic`, such as ``Box[int]``, or the same object if it uses none."""
    parameters = getattr(get_origin(generic), "__parameters__", ())
    if not parameters or not all(isinstance(one, TypeVar) for one in parameters):
        return hint
    arguments = dict(zip(parameters, get_args(generic), strict=False))
    if isinstance(hint, TypeVar):
        return arguments.get(hint, hint)
    used = getattr(hint, "__parameters__", ()) if get_origin(hint) is not None else ()
    return hint[tuple(arguments[one] for one in used)] if used and arguments.keys() >= set(used) else hint


def _generic_model(annotation: Any) -> type | None:
    """Return ``Page`` for pydantic's ``Page[int]``, and None for anything else."""
    metadata = vars(annotation).get("__pydantic_generic_metadata__") if isinstance(annotation, type) else None
    return metadata["origin"] if metadata else None


def item_annotations(value: Any, annotation: Any) -> Iterator[tuple[Any, Any, str]]:
    """Yield each item of a container with its annotation and its step in a path. A dict has its keys as items too."""
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    cls: type = value.__class__
    if issubclass(cls, dict):
        key_type, item_type = (*arguments, Any, Any)[:2] if origin in _MAPPINGS + _OTHER_MAPPINGS else (Any, Any)
        for key, item in value.items():
            yield key, key_type, ".keys()[*]"
            yield item, item_type, "[*]"
    elif origin is tuple and arguments and arguments[-1] is not Ellipsis:
        for index, item in enumerate(value):
            yield item, arguments[index] if index < len(arguments) else Any, f"[{index}]"
    elif cls in _COLLECTIONS:
        item_type = arguments[0] if origin in _COLLECTIONS + _OTHER_COLLECTIONS and arguments else Any
        for item in value:
            yield item, item_type, "[*]"


def _may_be_common(value: object, annotation: Any) -> bool:
    """Judge a literal, a record, a registered class or one of `_ACCEPTED`. A value may be anything else."""
    if get_origin(annotation) is Literal:
        return value in get_args(annotation)
    cls: object = get_origin(annotation) or annotation
    if not isinstance(cls, type):
        return True
    if cls in _ACCEPTED:
        return isinstance(value, _ACCEPTED[cls])
    if is_typed_dict(cls):
        return isinstance(value, dict)
    if (kind_of(cls) is None and registered(cls) is None) or Actor in cls.__mro__:
        return True
    # Names are compared, because pydantic's `Page[int]` loads as `Page`, and a script's class may exist twice.
    name = cls.__name__.partition("[")[0]
    return any(base.__name__ == name for base in type(value).__mro__) or isinstance(value, cls)


def _may_be_other(value: object, annotation: Any) -> bool:
    """Judge what `_may_be_common` lets pass."""
    if get_origin(annotation) is Literal:  # A string equals the member of a `StrEnum`.
        return any(isinstance(value, type(one)) and value == one for one in get_args(annotation))
    cls: object = get_origin(annotation) or annotation
    if cls is date:
        return not isinstance(value, datetime)  # It derives from `date`, but equals none.
    if cls is complex:
        return isinstance(value, complex | float | int)
    if get_origin(annotation) is tuple and isinstance(value, tuple):
        return _length_of(annotation) in (None, len(cast("Any", value)))
    if not isinstance(cls, type) or cls in _ACCEPTED:
        return True
    if cls.__name__ in _VALIDATED_AS and cls.__module__.startswith("pydantic."):
        if cls.__name__ in _IS_AWARE and isinstance(value, datetime):
            return (value.utcoffset() is not None) is _IS_AWARE[cls.__name__]
        return any(isinstance(value, one) and _may_be_other(value, one) for one in _VALIDATED_AS[cls.__name__])
    return not _has_stored_instances(cls) or isinstance(value, cls)


def _length_of(annotation: Any) -> int | None:
    """Return the length that the annotation of a tuple demands. ``tuple[int]`` is often written for any length."""
    arguments = get_args(annotation)
    is_open = any(one is ... or get_origin(one) is Unpack or getattr(one, "__unpacked__", False) for one in arguments)
    return len(arguments) if len(arguments) > 1 and not is_open else None


def _has_stored_instances(cls: type[Any]) -> bool:
    """Return whether the instances of a class that is no record can be stored."""
    if cls in OF_TYPE or cls in CONTAINERS or cls in (bytearray, PurePath, *_OTHER_COLLECTIONS):
        return True
    if derives(cls, "numpy", "ndarray") or derives(cls, "torch", "Tensor") or issubclass(cls, BaseException):
        return True
    if adapter_of(cast("Any", cls)) is None:
        # A subclass of a scalar can be pickled, and a plain value lacks its methods.
        return issubclass(cls, str | bytes | int | float) and kind_of(cls) is None and registered(cls) is None
    # Some of pydantic's classes only describe how to validate another type. They have no constructor.
    has_constructor = cast("object", cls.__init__) is not object.__init__ or issubclass(cls, str | int | bytes)
    return has_constructor or not hasattr(cls, "__get_pydantic_core_schema__")


def field_annotations(record: Any) -> dict[str, Any]:
    """Return the annotations of a record class or a `TypedDict`. A default of None makes a field optional."""
    if enum.Enum in record.__mro__:
        return {}
    annotations: dict[str, Any] = {}
    defaults: dict[str, object] = {}
    if is_typed_dict(record):
        return hints_of(record)
    if hasattr(record, "model_fields"):
        keeps_enum_values = record.model_config.get("use_enum_values")
        for name, field in record.model_fields.items():
            if not (keeps_enum_values and _mentions_enum(field.annotation)):
                annotations[name] = field.annotation
                defaults[name] = field.default
    else:
        for base in reversed(record.__mro__):
            annotations.update(hints_of(base))
        # With slots, the class attribute is not the default.
        fields = getattr(record, "__dataclass_fields__", {})
        for name in annotations:
            defaults[name] = fields[name].default if name in fields else getattr(record, name, ...)
    for name, default in defaults.items():
        if default is None:
            annotations[name] = annotations[name] | None
    return annotations


def _mentions_enum(annotation: Any) -> bool:
    return any(
        isinstance(one, enum.EnumType | enum.Enum) or any(map(_mentions_enum, get_args(one)))
        for one in alternatives_of(annotation)
    )


def is_typed_dict(annotation: object) -> bool:
    """Return whether an annotation is a `TypedDict`."""
    return hasattr(annotation, "__required_keys__")  # `typing.is_typeddict` does not know that of typing_extensions


def _name_of(annotation: Any) -> str:
    if get_origin(annotation) is Literal:
        return f"Literal{list(get_args(annotation))}"
    return "None" if annotation is NoneType else str(annotation.__name__)
