"""Compares stored values with the types that the code declares for them. Loading a value does not do that.

Only a clear difference is reported. An annotation is judged if it names a common standard class, an enum or a record.
Any other may not mean `isinstance`: an actor's class stands for its ref, and pydantic's ``EmailStr`` for a string.
Descriptions name types and fields, and never a stored value.
"""

from __future__ import annotations

import contextlib
import enum
import functools
import inspect
from collections import abc, deque
from collections.abc import Callable, Iterator, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import Path, PurePath
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin
from uuid import UUID

from ...actors.actor import Actor
from ...actors.signatures import signature
from ..codec.hints import hints_of
from ..codec.records import kind_of
from .report import CheckProblem, ProblemKind

_SCALARS = frozenset({NoneType, bool, int, float, str, bytes, Decimal, UUID, date, datetime, time, timedelta})
_COLLECTIONS: tuple[type, ...] = (list, tuple, set, frozenset, deque, abc.Sequence, abc.MutableSequence, abc.Set)
_MAPPINGS: tuple[type, ...] = (dict, abc.Mapping, abc.MutableMapping)

_ACCEPTED: dict[type, tuple[type, ...]] = {
    **{cls: (cls,) for cls in (*_SCALARS, *_COLLECTIONS, *_MAPPINGS)},
    float: (float, int),
    bytes: (bytes, bytearray, memoryview),
    Path: (PurePath,),
}
"""The standard classes that are judged, each with the classes of the values that fit it."""

_CONVERT = "Loading does not convert it. Raise `schema` and convert it in `migrate`, or correct the annotation."
_ACCEPT_BOTH = "Loading does not convert it. Declare and handle both types until the stored ones are gone."


def value_problems(value: object, annotation: object, name: str) -> list[CheckProblem]:
    """Return the problems of a state or of a collection's item, which the descriptions call `name`."""
    return _problems(_differences(value, annotation, name), "", _CONVERT)


def argument_problems(
    handler: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any], call: str
) -> list[CheckProblem]:
    """Return the problems of a stored call's arguments. `call` describes it, as in "a run of place"."""
    return _problems(_argument_differences(handler, args, kwargs), f"in {call}, the argument ", _ACCEPT_BOTH)


def result_problems(function: Callable[..., Any], decode: Callable[[], object], step: str) -> list[CheckProblem]:
    """Return the problems of a step's recorded result, which `decode` returns."""
    problems = _problems(_result_differences(function, decode), f"in the step {step!r}, the ", _ACCEPT_BOTH)
    return [problem._replace(step=step) for problem in problems]


def _problems(differences: Iterator[str], prefix: str, remedy: str) -> list[CheckProblem]:
    distinct: dict[str, None] = {}
    # Annotations and attributes can run any code. What cannot be compared is no clear difference.
    with contextlib.suppress(Exception):
        for difference in differences:
            distinct[difference] = None
    return [
        CheckProblem(ProblemKind.WARNING, prefix + difference, remedy, strict_kind=ProblemKind.TYPE)
        for difference in distinct
    ]


# ---- functions ----

_hints_of = functools.lru_cache(maxsize=1024)(hints_of)
_signature_of = functools.lru_cache(maxsize=1024)(signature)


def _argument_differences(handler: Callable[..., Any], args: Sequence[Any], kwargs: dict[str, Any]) -> Iterator[str]:
    declared = _signature_of(handler)
    _, *arguments = declared.bind(None, *args, **kwargs).arguments.items()  # the first is `self`
    for name, given in arguments:
        parameter = declared.parameters[name]
        if given is parameter.default:  # as in `note: str = None`
            continue
        values = [given]
        if parameter.kind is parameter.VAR_POSITIONAL:
            values = list(given)
        elif parameter.kind is parameter.VAR_KEYWORD:
            values = list(given.values())
        for value in values:
            yield from _differences(value, _hints_of(handler).get(name, Any), name)


def _result_differences(function: Any, decode: Callable[[], object]) -> Iterator[str]:
    function = getattr(function, "func", function)  # of a `functools.partial`
    function = inspect.unwrap(getattr(function, "__func__", function))
    if function.__module__.startswith("ringcast."):
        return  # The adapters for agent libraries read their older results themselves.
    annotation = _hints_of(function).get("return", Any)
    if get_origin(annotation) in (abc.Awaitable, abc.Coroutine):
        annotation = get_args(annotation)[-1]
    if annotation is not NoneType:  # Code that expects no result does not use the recorded one.
        yield from _differences(decode(), annotation, "result")


# ---- values ----


def _differences(value: Any, annotation: Any, path: str) -> Iterator[str]:
    """Describe each part of a value that does not fit its annotation. `path` says where the value is."""
    cls: type = value.__class__
    if cls is annotation and cls in _SCALARS:
        return
    alternatives = list(_alternatives(annotation))
    fitting = [one for one in alternatives if _may_be(value, one)]
    if not fitting:
        declared = " | ".join(map(_name_of, alternatives))
        is_literal = any(get_origin(one) is Literal and cls in map(type, get_args(one)) for one in alternatives)
        stored = f"another {_name_of(cls)}" if is_literal else _name_of(cls)
        yield f"{path} is stored as {stored}, but declared as {declared}"
    elif cls not in _SCALARS:
        # In a union such as `list[int] | list[str]`, the closest alternative counts.
        yield from min((list(_inner_differences(value, one, path)) for one in fitting), key=len)


def _alternatives(annotation: Any) -> Iterator[Any]:
    """Yield the members of a union, or else the annotation itself, without aliases and metadata."""
    origin = get_origin(annotation)
    if origin in (Union, UnionType):
        for member in get_args(annotation):
            yield from _alternatives(member)
    elif origin is Annotated:
        yield from _alternatives(get_args(annotation)[0])
    elif hasattr(annotation, "__supertype__"):  # a `NewType`
        yield from _alternatives(annotation.__supertype__)
    elif hasattr(annotation, "__value__"):  # a `type` statement
        yield from _alternatives(annotation.__value__)
    else:
        yield NoneType if annotation is None else annotation


def _may_be(value: object, annotation: Any) -> bool:
    """Return whether a value may fit an annotation that is no union, regardless of its items and fields."""
    if get_origin(annotation) is Literal:
        return value in get_args(annotation)
    cls: object = get_origin(annotation) or annotation
    if not isinstance(cls, type):
        return True
    if cls in _ACCEPTED:
        return isinstance(value, _ACCEPTED[cls])
    if _is_typed_dict(cls):
        return isinstance(value, dict)
    if kind_of(cls) is None or Actor in cls.__mro__:
        return True
    # Names are compared, because pydantic's `Page[int]` loads as `Page`, and a script's class may exist twice.
    name = cls.__name__.partition("[")[0]
    return any(base.__name__ == name for base in type(value).__mro__)


def _inner_differences(value: Any, annotation: Any, path: str) -> Iterator[str]:
    cls: type = value.__class__
    origin = get_origin(annotation)
    arguments = get_args(annotation)
    if kind_of(cls) is not None:
        for name, declared in _field_annotations(cls).items():
            if hasattr(value, name):
                yield from _differences(getattr(value, name), declared, f"{path}.{name}")
    elif _is_typed_dict(annotation):
        for name, declared in _hints_of(annotation).items():
            if name in value:
                yield from _differences(value[name], declared, f"{path}[{name!r}]")
    elif issubclass(cls, dict):
        key_type, item_type = arguments if origin in _MAPPINGS and arguments else (Any, Any)
        for key, item in value.items():
            yield from _differences(key, key_type, f"{path}.keys()[*]")
            yield from _differences(item, item_type, f"{path}[*]")
    elif origin is tuple and arguments and arguments[-1] is not Ellipsis:
        # `tuple[int]` is often written for a tuple of any length, so the length is not compared.
        for index, (item, declared) in enumerate(zip(value, arguments, strict=False)):
            yield from _differences(item, declared, f"{path}[{index}]")
    elif cls in _COLLECTIONS:
        item_type = arguments[0] if origin in _COLLECTIONS and arguments else Any
        for item in value:
            yield from _differences(item, item_type, f"{path}[*]")


@functools.lru_cache(maxsize=1024)
def _field_annotations(record: Any) -> dict[str, Any]:
    """Return the annotations of a record class's fields. A default of None makes a field optional."""
    if enum.Enum in record.__mro__:
        return {}
    annotations: dict[str, Any] = {}
    defaults: dict[str, object] = {}
    if hasattr(record, "model_fields"):
        keeps_enum_values = record.model_config.get("use_enum_values")
        for name, field in record.model_fields.items():
            if not (keeps_enum_values and _mentions_enum(field.annotation)):
                annotations[name] = field.annotation
                defaults[name] = field.default
    else:
        for base in reversed(record.__mro__):
            annotations.update(hints_of(base))
        defaults = {name: getattr(record, name) for name in annotations if hasattr(record, name)}
    for name, default in defaults.items():
        if default is None:
            annotations[name] = annotations[name] | None
    return annotations


def _mentions_enum(annotation: Any) -> bool:
    return any(
        isinstance(one, enum.EnumType | enum.Enum) or any(map(_mentions_enum, get_args(one)))
        for one in _alternatives(annotation)
    )


def _is_typed_dict(annotation: object) -> bool:
    return hasattr(annotation, "__required_keys__")  # `typing.is_typeddict` does not know that of typing_extensions


def _name_of(annotation: Any) -> str:
    if get_origin(annotation) is Literal:
        return f"Literal{list(get_args(annotation))}"
    return "None" if annotation is NoneType else str(annotation.__name__)
