"""`ContentSnapshot`: records what any value consists of, so that a change anywhere inside it can be detected later.

Nothing is copied but the bytes of arrays. The snapshot lists the mutable objects in the value, and the *parts* that
each refers to: elements, keys, values and attributes. A comparison reads the parts of the same objects again. It runs
before each turn, so the lists are arranged for `map` and `chain`, and it needs no loop in Python.

The value belongs to the application. Whatever its classes raise here must not fail a turn, and counts as a change.
"""

import operator
from collections import deque
from collections.abc import Callable, Container, Iterator
from itertools import chain, islice, repeat
from types import BuiltinFunctionType, FunctionType, MethodType, ModuleType
from typing import Any, cast

from ringcast.interpreter.object_layout import has_instance_dict, visible_slots

from ....actors.ref import is_ref
from .containers import SCALARS

OBJECTS_MAX = 256
"""The most objects, other than numbers and texts, in a value that can be recorded."""

PARTS_MAX = 10_000
"""The most parts in such a value. Eight bytes of an array count as one."""

CONTAINERS: tuple[Any, ...] = (dict, list, tuple, set, deque, bytearray)

_CODE = (type, FunctionType, MethodType, BuiltinFunctionType, ModuleType)

_INFRASTRUCTURE = frozenset(
    {"ringcast", "asyncio", "concurrent", "contextvars", "logging", "socket", "ssl", "structlog", "thread", "threading"}
)
"""The packages whose objects hold no data of the application."""


class ContentSnapshot:
    """The mutable objects in a value, and the parts that they had at one moment."""

    __slots__ = (
        "_arrays",
        "_composite_parts",
        "_dicts",
        "_instances",
        "_lengths",
        "_parts",
        "_sequences",
        "_slot_names",
        "_slot_owners",
    )

    def __init__(self) -> None:
        # Where to read the parts.
        self._sequences: list[Any] = []
        self._dicts: list[Any] = []
        self._instances: list[object] = []
        """The objects that have a ``__dict__``."""
        self._slot_owners: list[object] = []
        self._slot_names: list[str] = []
        """Each names a slot of the object at the same index in `_slot_owners`."""

        # What was read.
        self._arrays: list[tuple[object, object]] = []
        """Each object that exposes a buffer, with its shape and bytes."""
        self._lengths: list[int] = []
        self._parts: list[object] = []
        self._composite_parts: list[object] = []
        """The parts that are neither numbers nor texts."""

    @classmethod
    def capture(cls, value: object, skipped: Container[int]) -> ContentSnapshot | None:
        """Record a value, without the objects whose ids are `skipped`. Return None if it is too large, or opaque."""
        snapshot = cls()
        found = [value]
        room = PARTS_MAX
        seen: set[int] = set()
        try:
            for current in found:  # The list grows while it is read.
                if id(current) in seen or id(current) in skipped or not _may_hold_changing_data(current):
                    continue
                seen.add(id(current))
                values, room = snapshot._add(current, room)
                found += _composites_in(values)
                if room < 0 or len(found) > OBJECTS_MAX:
                    return None
            snapshot._lengths, parts = snapshot._read()
            snapshot._parts = list(parts)
            snapshot._composite_parts = _composites_in(snapshot._parts)
        except Exception:  # An object of an extension has no buffer, or a class of the application has raised.
            return None
        return snapshot

    def _add(self, value: Any, room: int) -> tuple[list[object], int]:
        """Add one object to those whose parts are read.

        Returns:
            The values that it refers to, and how much of `room` is left for further parts. That is negative if the
            object does not fit.
        """
        cls = _type_of(value)
        values: list[object] = []

        # The elements of a container, or of a subclass of one.
        container_class = cls if cls in CONTAINERS else next((base for base in CONTAINERS if base in cls.__mro__), None)
        if container_class is not None:
            room -= len(value) * (2 if container_class is dict else 1)
            if room < 0:
                return values, room
            if container_class is dict:
                self._dicts.append(value)
                values += value.values()  # Keys cannot change inside.
            else:
                self._sequences.append(value)
                values += value
        if cls is container_class:
            return values, room

        # An object of an extension module hides its data, unless it has a buffer, as an array does.
        slots = visible_slots(cls)
        if slots is None:
            with memoryview(value) as array:
                room -= array.nbytes // 8
            if room >= 0:
                self._arrays.append((value, _shape_and_bytes(value)))
            return [], room

        # The attributes of any other object.
        if has_instance_dict(cls):
            self._instances.append(value)
            attributes: dict[str, object] = vars(cast("object", value))
            values += attributes.values()
            room -= 2 * len(attributes)
        self._slot_owners += repeat(value, len(slots))
        self._slot_names += slots
        values += [getattr(value, name, None) for name in slots]
        return values, room - len(slots)

    def _read(self) -> tuple[list[int], Iterator[object]]:
        """Return the present length of each recorded container, and all present parts, always in the same order."""
        dicts = [*self._dicts, *map(vars, self._instances)]
        containers = [*self._sequences, *dicts]
        slot_values = map(getattr, self._slot_owners, self._slot_names, repeat(None))
        lengths = list(map(len, containers))
        return lengths, chain(*containers, *map(dict[Any, Any].values, dicts), slot_values)

    def is_unchanged(self, is_same: Callable[[object, object], bool]) -> bool:
        """Return whether each recorded object still has the same parts, as `is_same` compares two of them."""
        if self is NO_CONTENT:
            return True
        try:
            lengths, parts = self._read()
            if lengths != self._lengths or not all(map(is_same, parts, self._parts, strict=False)):
                return False
            return all(_shape_and_bytes(array) == before for array, before in self._arrays)
        except Exception:
            return False

    def refresh(self) -> bool:
        """Bring the snapshot up to date if only numbers and texts have changed, which is cheaper than a new `capture`.

        Returns:
            Whether it is up to date now.
        """
        if self.is_unchanged(operator.is_):
            return True
        try:
            lengths, all_parts = self._read()
            parts = list(islice(all_parts, PARTS_MAX + 1))
        except Exception:
            return False
        if self._arrays or len(parts) > PARTS_MAX:
            return False
        if list(map(id, _composites_in(parts))) != list(map(id, self._composite_parts)):
            return False
        self._lengths = lengths
        self._parts = parts
        return True


NO_CONTENT = ContentSnapshot()
"""The snapshot of a number, a text or None, inside which nothing can change."""


def is_infrastructure(value: object) -> bool:
    """Return whether a value holds no data of the application: it is None, code, a ref, a lock, a logger or such."""
    cls = type(value)
    package = str(cls.__module__).partition(".")[0].lstrip("_")
    return value is None or issubclass(cls, _CODE) or is_ref(value) or package in _INFRASTRUCTURE


def _may_hold_changing_data(value: object) -> bool:
    """Return whether a value is worth recording, because it is neither infrastructure nor immutable."""
    cls = type(value)
    if cls in CONTAINERS:
        return True
    if is_infrastructure(value):
        return False
    # What is hashed by its content is taken to be immutable. A tuple may hold mutable values even so.
    is_hashed_by_content = cls.__hash__ not in (None, object.__hash__)
    return not is_hashed_by_content or tuple in cls.__mro__


def _composites_in(parts: list[object]) -> list[object]:
    """Return the parts that are neither numbers nor texts."""
    if SCALARS.issuperset(map(type, parts)):  # the usual case, without a loop in Python
        return []
    return [part for part in parts if type(part) not in SCALARS]


def _shape_and_bytes(value: Any) -> object:
    """Return a copy of what an object's buffer holds. Raise `TypeError` if it has none."""
    with memoryview(value) as array:
        return array.shape, array.tobytes()


def _type_of(value: object) -> type:
    """Return a value's real class. `isinstance` and ``__class__`` would make a lazy proxy load."""
    return type(value)
