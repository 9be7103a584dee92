"""The classes that type hints name, also in the fields of records. Clients may send those of exposed handlers."""

import contextlib
import enum
import sys
import typing
import weakref
from annotationlib import Format, get_annotations
from collections.abc import Iterable, Iterator
from types import SimpleNamespace
from typing import Any, cast

from ...actors.actor import imported_types

_named: weakref.WeakKeyDictionary[Any, frozenset[type]] = weakref.WeakKeyDictionary()


def named_by_exposed_handlers() -> Iterator[frozenset[type]]:
    """Yield the classes that each exposed handler of this process names."""
    for actor in imported_types():
        if actor.cls not in _named:
            handlers = [one.function for one in actor.messages.values() if one.is_exposed]
            hints = [hint for function in handlers for hint in hints_of(function).values()]
            _named[actor.cls] = classes_in([*hints, *_type_arguments(actor.cls)] if handlers else [])
        yield _named[actor.cls]


def _type_arguments(cls: type) -> Iterator[object]:
    """Yield what the type variables of an actor's generic bases stand for, except for the state's."""
    for base in cls.__mro__:
        for alias in vars(base).get("__orig_bases__", ()):
            if not getattr(typing.get_origin(alias), "__module__", "ringcast.").startswith("ringcast."):
                yield from typing.get_args(alias)


def named_by_records(packages: set[str]) -> Iterator[frozenset[type]]:
    """Yield the classes that the fields of each top-level pydantic or msgspec record of these packages name."""
    for name, module in list(sys.modules.items()):
        if name.partition(".")[0] in packages:
            for member in list(getattr(module, "__dict__", {}).values()):
                if issubclass(type(member), type) and member.__module__ == name and _is_record(member):
                    if member not in _named:
                        _named[member] = classes_in([member])
                    yield _named[member]


def classes_in(hints: Iterable[object]) -> frozenset[type]:
    """Return the classes in `hints`, in their type arguments and in the fields of records, at any depth."""
    seen: dict[int, Any] = {}
    waiting: list[Any] = list(hints)
    while waiting:
        hint = waiting.pop()
        if id(hint) in seen:
            continue
        seen[id(hint)] = hint
        origin = typing.get_origin(hint)
        arguments = typing.get_args(hint)
        if origin is typing.Annotated:
            waiting.append(arguments[0])
        elif origin is not None:
            waiting += [origin, *arguments]
        elif isinstance(hint, enum.Enum):  # in a `Literal`
            waiting.append(type(hint))
        elif isinstance(hint, type):
            waiting += _field_hints(hint)
        elif isinstance(hint, list):
            waiting += cast("list[object]", hint)
        else:  # a `NewType`, a type variable or an alias
            with contextlib.suppress(NameError):
                waiting += [getattr(hint, name, None) for name in ("__supertype__", "__bound__", "__value__")]
                waiting += getattr(hint, "__constraints__", ())
    return frozenset(hint for hint in seen.values() if isinstance(hint, type) and hint.__module__ != "builtins")


def _is_record(cls: type) -> bool:
    markers = ("__dataclass_fields__", "__struct_fields__", "__pydantic_validator__", "_fields", "__required_keys__")
    return any(hasattr(cls, marker) for marker in markers) and not hasattr(cls, "__class_options__")


def _field_hints(cls: type[Any]) -> list[object]:
    if not _is_record(cls):
        return []
    if generic := getattr(cls, "__pydantic_generic_metadata__", None):  # any model; it has resolved its hints
        return [generic["origin"], *(field.annotation for field in cls.model_fields.values())]
    hints = [hint for base in cls.__mro__ for hint in hints_of(base).values()]
    return [*(hint for hint in hints if typing.get_origin(hint) is not typing.ClassVar), *_type_arguments(cls)]


def hints_of(owner: Any) -> dict[str, Any]:
    """Return the hints of a function, or a class's own, without those that name something that is not imported."""
    while hasattr(owner, "__wrapped__"):
        owner = owner.__wrapped__
    written = get_annotations(owner, format=Format.FORWARDREF)
    module = getattr(sys.modules.get(owner.__module__), "__dict__", {})
    inner = {name: it for name, it in vars(owner).items() if isinstance(it, type)} if isinstance(owner, type) else {}
    inner |= type_parameters_of(owner)
    hints: dict[str, Any] = {}
    for name, hint in written.items():
        with contextlib.suppress(Exception):  # a hint is an expression, which can raise anything
            hints |= typing.get_type_hints(SimpleNamespace(__annotations__={name: hint}), module, inner)
    return hints


def type_parameters_of(owner: Any) -> dict[str, Any]:
    """Return the type parameters of a function or class, and of the classes around it, by name.

    A hint that is a string may name them, but `typing.get_type_hints` does not look for those of a method's class.
    """
    scope: object = sys.modules.get(owner.__module__)
    parameters: list[Any] = []
    for name in getattr(owner, "__qualname__", "").split(".")[:-1]:
        scope = getattr(scope, name, None)
        parameters += getattr(scope, "__type_params__", ())
    parameters += getattr(owner, "__type_params__", ())
    return {parameter.__name__: parameter for parameter in parameters}
