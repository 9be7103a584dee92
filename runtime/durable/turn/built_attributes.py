"""Finds an actor's attribute that is ahead of its state after a failed save, such as an index or a parsed document.

A handler changes such an attribute along with the state, and a failed save undoes only the state. Nothing shows where
an attribute came from, so any is watched that was set by a start which used the state (`start_reads`). Before each turn
its content is noted, and it is ahead only if the failed turn has changed that. One that is too large or opaque to be
noted counts as changed, because it could spoil later saves.
"""

from __future__ import annotations

import functools
import inspect
import operator
from collections import deque
from collections.abc import Callable, Container, Iterator
from itertools import chain, islice, repeat
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, cast

from ....actors.actor import Actor
from ....actors.ref import is_ref
from .state_parts import StateParts

OBJECTS_MAX, PARTS_MAX = 256, 10_000
"""The mutable objects that are noted of one attribute, and the values in them."""

_SCALARS = frozenset({str, int, float, bool, bytes, type(None)})
_CONTAINERS: tuple[Any, ...] = dict, list, tuple, set, deque, bytearray
_CODE = type, FunctionType, MethodType, BuiltinFunctionType, ModuleType
_MACHINERY = frozenset("ringcast asyncio concurrent contextvars logging socket ssl structlog thread threading".split())  # noqa: SIM905
"""The packages whose objects hold no data of the application."""


class BuiltAttributes:
    """The attributes of one actor that may have been built from its state."""

    __slots__ = ("_before", "_unnoted")

    def __init__(self, names: list[str]) -> None:
        """Watch the attributes of these names."""
        self._before: dict[str, tuple[object, _Content | None]] = dict.fromkeys(names, (None, _NOTHING))
        self._unnoted: dict[str, int] = {}
        """The lengths of those that could not be noted. They are tried again once they are shorter, or replaced."""

    @classmethod
    def of(cls, actor: Actor) -> BuiltAttributes | None:
        """Return those of an actor whose start has just used the state; None if it has none."""
        names = [name for name, one in vars(actor).items() if name not in ("context", "state") and one is not None]
        return cls(names) if names else None

    def note(self, actor: Actor, state: StateParts) -> None:
        """Note their content before a turn, without the parts of the state, which a rollback restores."""
        for name, (before, content) in self._before.items():
            value = vars(actor).get(name)
            if value is before and (content.follow() if content else _len(value) >= self._unnoted[name]):
                continue
            content = _NOTHING if type(value) in _SCALARS else _Content.of(value, state.ids)
            self._before[name] = value, content
            if content is None:
                self._unnoted[name] = _len(value)

    def ahead(self, actor: Actor, state: StateParts) -> str | None:
        """Return the name of one that may have changed since `note`, unless a rollback has restored it."""
        for name, (before, content) in self._before.items():
            value = vars(actor).get(name, before)
            if _is_machinery(value) or (content and _is_same(before, value) and content.is_kept(_is_same)):
                continue
            is_index = content is not None and type(value) in _CONTAINERS and id(value) not in state.ids
            if is_index or not state.is_referred_to_by(value):
                return name
        return None


class _Content:
    """The mutable objects in a value and what they consisted of, arranged so that comparing needs no loop in Python."""

    __slots__ = ("_arrays", "_dicts", "_lengths", "_names", "_objects", "_owners", "_parts", "_records", "_sequences")

    def __init__(self) -> None:
        self._sequences: list[Any] = []
        self._dicts: list[Any] = []
        self._records: list[object] = []
        self._owners: list[object] = []
        self._names: list[str] = []
        """The slots that are noted, each of the object at the same place in `_owners`."""
        self._arrays: list[tuple[object, object]] = []
        self._lengths: list[int] = []
        self._parts: list[object] = []
        self._objects: list[object] = []
        """The parts that are no numbers or texts."""

    @classmethod
    def of(cls, value: object, skipped: Container[int]) -> _Content | None:
        """Return a value's content without the objects of these ids; None if it is too large, or hides its parts."""
        content, found, room = cls(), [value], PARTS_MAX
        seen: set[int] = set()
        try:
            for one in found:  # grows while it is read
                if id(one) in seen or id(one) in skipped or not _holds_data(one):
                    continue
                seen.add(id(one))
                values, room = content._add(one, room)
                found += _objects_in(values)
                if room < 0 or len(found) > OBJECTS_MAX:
                    return None
            content._lengths, parts = content._now()
            content._parts = list(parts)
            content._objects = _objects_in(content._parts)
        except Exception:  # it is no array, or its class has objections that must not fail a turn
            return None
        return content

    def is_kept(self, is_same: Callable[[object, object], bool]) -> bool:
        """Return whether each object still consists of the same parts."""
        if self is _NOTHING:
            return True
        try:
            lengths, parts = self._now()
            is_kept = lengths == self._lengths and all(map(is_same, parts, self._parts))
            return is_kept and all(_bytes_of(array) == before for array, before in self._arrays)
        except Exception:
            return False

    def follow(self) -> bool:
        """Note the content again, and return True, if it is made of the same objects. That spares a new search."""
        if self.is_kept(operator.is_):
            return True
        try:
            lengths, found = self._now()
            parts = list(islice(found, PARTS_MAX + 1))
        except Exception:
            return False
        objects = _objects_in(parts)
        if self._arrays or len(parts) > PARTS_MAX or list(map(id, objects)) != list(map(id, self._objects)):
            return False
        self._lengths, self._parts = lengths, parts
        return True

    def _add(self, one: Any, room: int) -> tuple[list[object], int]:
        """Note an object. Return its values, and the room that is left, which is negative if it does not fit."""
        kind = _type_of(one)
        base = kind if kind in _CONTAINERS else next((base for base in _CONTAINERS if base in kind.__mro__), None)
        values: list[object] = []
        if base is not None:
            if (room := room - len(one) * (2 if base is dict else 1)) < 0:
                return values, room
            (self._dicts if base is dict else self._sequences).append(one)
            values += one.values() if base is dict else one  # keys cannot change
        if kind is base:
            return values, room
        if (slots := _slots_of(kind)) is None:
            with memoryview(one) as array:
                room -= array.nbytes // 8
            if room >= 0:
                self._arrays.append((one, _bytes_of(one)))
            return [], room
        if kind.__dictoffset__:
            self._records.append(one)
            attributes: dict[str, object] = vars(cast("object", one))
            values += attributes.values()
            room -= 2 * len(attributes)
        self._owners += repeat(one, len(slots))
        self._names += slots
        return values + [getattr(one, name, None) for name in slots], room - len(slots)

    def _now(self) -> tuple[list[int], Iterator[object]]:
        """Return the containers' lengths, and all parts."""
        dicts = [*self._dicts, *map(vars, self._records)]
        containers = [*self._sequences, *dicts]
        slots = map(getattr, self._owners, self._names, repeat(None))
        return list(map(len, containers)), chain(*containers, *map(dict[Any, Any].values, dicts), slots)


_NOTHING = _Content()


def _objects_in(parts: list[object]) -> list[object]:
    return [] if _SCALARS.issuperset(map(type, parts)) else [part for part in parts if type(part) not in _SCALARS]


def _bytes_of(value: Any) -> object:
    with memoryview(value) as array:
        return array.shape, array.tobytes()


def _len(value: Any) -> int:
    return len(value) if type(value) in _CONTAINERS else 0


def _holds_data(value: object) -> bool:
    return type(value) in _CONTAINERS or not (_is_machinery(value) or _is_immutable(value))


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
