"""Finds an actor's attribute that is ahead of its state after a failed save, such as an index or a parsed document.

A handler changes such an attribute along with the state, and a failed save undoes only the state. Nothing shows where
an attribute came from, so any is watched that was set by an ``__init__`` or `on_start` which names the state. That
alone decides nothing: before each turn the attribute's content is noted, and it is ahead only if the failed turn has
changed that. One that is too large or opaque to be noted counts as changed, because it could spoil later saves.
"""

from __future__ import annotations

import functools
import inspect
from collections import deque
from collections.abc import Callable, Iterator
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from ...actors.actor import Actor
from ...actors.ref import is_ref
from ...actors.stored import Stored

OBJECTS_MAX, PARTS_MAX = 256, 10_000
"""The mutable objects that are noted of one attribute before each turn, and the values in them."""

_SCALARS = frozenset({str, int, float, bool, bytes, type(None)})
_CONTAINERS: tuple[Any, ...] = dict, list, tuple, set, deque, bytearray
_CODE = type, FunctionType, MethodType, BuiltinFunctionType, ModuleType
_MACHINERY = frozenset("ringcast asyncio concurrent contextvars logging socket ssl structlog thread threading".split())  # noqa: SIM905
"""The packages whose objects hold no data of the application."""

_Noted = list[tuple[object, list[object]]]
"""Mutable objects, each with what it consisted of."""


class BuiltAttributes:
    """The attributes of one actor that may have been built from its state."""

    __slots__ = ("_before", "_opaque")

    def __init__(self, names: list[str]) -> None:
        """Watch the attributes of these names."""
        self._before: dict[str, tuple[object, _Noted | None]] = dict.fromkeys(names, (None, None))
        self._opaque: tuple[str, ...] = ()
        """Those that are no containers and could not be noted. They are not tried again."""

    @classmethod
    def of(cls, actor: Actor) -> BuiltAttributes | None:
        """Return those of an actor that has just started; None if it has none."""
        kind: type = type(actor)
        if len(vars(actor)) <= 2 or not _start_names_state(kind):
            return None
        return cls([name for name, one in vars(actor).items() if name not in ("context", "state") and one is not None])

    def note(self, actor: Actor) -> None:
        """Note their content before a turn."""
        for name in self._before:
            value = vars(actor).get(name)
            noted = None if name in self._opaque else _note(value)
            if noted is None and name not in self._opaque and type(value) not in _CONTAINERS:
                self._opaque += (name,)
            self._before[name] = value, noted

    def ahead(self, actor: Actor, is_restored: Callable[[object], bool]) -> str | None:
        """Return the name of one that may have changed since `note`, unless a rollback has restored it."""
        for name, (before, noted) in self._before.items():
            value = vars(actor).get(name, before)
            if _is_machinery(value) or (noted is not None and _is_same(before, value) and _is_unchanged(noted)):
                continue
            if not is_restored(value):
                return name
        return None


def _note(value: object) -> _Noted | None:
    """Return all mutable objects in a value with their parts; None if there are too many, or one hides its parts."""
    noted: _Noted = []
    found, room = [value], PARTS_MAX
    seen: set[int] = set()
    for one in found:  # grows while it is read
        kind = _type_of(one)
        if id(one) in seen or (kind not in _CONTAINERS and (_is_machinery(one) or _is_immutable(one))):
            continue
        seen.add(id(one))
        if (parts := _parts_of(one, room)) is None:
            return None
        noted.append((one, parts))
        room -= len(parts)
        values = parts[len(parts) // 2 :] if kind is dict else parts  # keys cannot change
        if not _SCALARS.issuperset(map(type, values)):
            found += [part for part in values if type(part) not in _SCALARS]
        if room < 0 or len(found) > OBJECTS_MAX:
            return None
    return noted


def _parts_of(value: Any, most: int) -> list[object] | None:
    """Return what an object consists of; None if that is more than `most` values, or cannot be seen."""
    kind = _type_of(value)
    base = kind if kind in _CONTAINERS else next((base for base in _CONTAINERS if base in kind.__mro__), None)
    try:
        if base is not None and len(value) > most:
            return None
        parts: list[object] = [] if base is None else [*value, *value.values()] if base is dict else [*value]
        if kind is base:
            return parts
        if (slots := _slots_of(kind)) is None:
            with memoryview(value) as array:
                return [array.shape and array.shape[0], array.tobytes()] if array.nbytes <= 8 * most else None
        attributes: dict[str, object] = getattr(value, "__dict__", {})
        return [*parts, *attributes, *attributes.values(), *(getattr(value, name, None) for name in slots)]
    except Exception:  # it is no array, or its class has objections that must not fail a turn
        return None


@functools.lru_cache(256)
def _slots_of(kind: type) -> tuple[str, ...] | None:
    """Return the names of a class's slots; None if an extension may keep data in its instances."""
    names: list[str] = []
    for base in kind.__mro__:
        members = vars(base)
        is_open = base.__module__ in ("builtins", "collections", "types") or base.__module__.startswith("msgspec")
        if inspect.isbuiltin(members.get("__new__")) and not is_open:
            return None
        names += [name for name, member in members.items() if inspect.ismemberdescriptor(member)]
    return tuple(name for name in names if name != "__dict__")


def _is_unchanged(noted: _Noted) -> bool:
    for one, before in noted:
        parts = _parts_of(one, PARTS_MAX)
        if parts is None or len(parts) != len(before) or not all(map(_is_same, before, parts)):
            return False
    return True


def _is_same(one: object, other: object) -> bool:
    return one is other or (type(one) is type(other) and type(one) in _SCALARS and one == other)


def _type_of(value: object) -> type:
    return type(value)  # `isinstance` and ``__class__`` would make a lazy proxy load


def _is_machinery(value: object) -> bool:
    kind = type(value)
    package = str(kind.__module__).partition(".")[0].lstrip("_")
    return value is None or issubclass(kind, _CODE) or is_ref(value) or package in _MACHINERY


def _is_immutable(value: object) -> bool:
    """Return whether a value is hashed by its content. A tuple may hold mutable values even so."""
    kind = type(value)
    return kind.__hash__ not in (None, object.__hash__) and tuple not in kind.__mro__


@functools.lru_cache(256)
def _start_names_state(cls: type) -> bool:
    """Return whether the hooks that start an actor, or the methods that they name, name the state or a collection."""
    names, waiting = set[str](), ["__init__", "on_start"]
    while waiting:
        name = waiting.pop()
        for found in (vars(base)[name] for base in cls.__mro__ if name in vars(base)):
            if isinstance(found, Stored):
                return True
            function = found.fget if isinstance(found, property) else found
            if inspect.isfunction(function):
                new = set(_names_in(getattr(inspect.unwrap(function), "__code__", function.__code__))) - names
                names |= new
                waiting += new
    return "state" in names


def _names_in(code: CodeType) -> Iterator[str]:
    yield from code.co_names
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _names_in(constant)
