"""Finds and removes the values that `functools.cached_property` has left in records.

Such a value lies in the ``__dict__`` of its record, beside the fields, so the codec packs it with them. One that has
been stored must stay: it may be a random id, or have been assigned, and nothing tells that from a derived value. So
only those are removed that cannot be stored, or that a `read_only` handler has just computed.
"""

from collections import deque
from collections.abc import Callable, Hashable, Iterable
from functools import cached_property
from typing import Any

from .extensions import Code
from .record_kind import slot_names, slot_values
from .records import kind_of

Place = tuple[Hashable, ...]
"""The way from a value to one of its parts. It is the same in a decoded copy of that value."""

_SCALARS = frozenset({str, int, float, bool, bytes, type(None)})
_RECORDS_WITH_ATTRIBUTES = (Code.DATACLASS, Code.MODEL, Code.STRUCT)


def is_cached(cls: type, name: str) -> bool:
    """Return whether `name` is a cached property of a class."""
    return isinstance(getattr(cls, name, None), cached_property)


def remove_cached(root: object, should_remove: Callable[[Place, object], bool], *, includes_root: bool) -> bool:
    """Remove some cached values from the records in `root`, and return whether there were any.

    Args:
        root: It is changed in place.
        should_remove: Is asked with the place and the value of each.
        includes_root: Whether to look at the cached values of `root` itself, or only at those of its parts.
    """
    has_removed = False
    seen: dict[int, object] = {}  # it holds the objects, so that their ids stay their own
    waiting: list[tuple[Place, object]] = [((), root)]
    while waiting:
        place, value = waiting.pop()
        if id(value) in seen:
            continue
        seen[id(value)] = value
        cached_names = _cached_names(value)
        for step, part in _parts_of(value):
            if isinstance(step, str) and step in cached_names:
                if value is root and not includes_root:
                    continue
                if should_remove((*place, step), part):
                    vars(value).pop(step, None)
                    has_removed = True
                    continue
            if type(part) not in _SCALARS:
                waiting.append(((*place, step), part))
    return has_removed


def cached_places(root: object) -> set[Place]:
    """Return the places of all cached values in `root`."""
    places: set[Place] = set()

    def note(place: Place, value: object) -> bool:
        places.add(place)
        return False

    remove_cached(root, note, includes_root=True)
    return places


def _cached_names(value: object) -> set[str]:
    kind = kind_of(type(value))
    if kind is None or kind.code not in _RECORDS_WITH_ATTRIBUTES:
        return set()
    attributes = list(getattr(value, "__dict__", ()))
    return {name for name in attributes if name not in kind.names and is_cached(kind.cls, name)}


def _parts_of(value: Any) -> Iterable[tuple[Hashable, object]]:
    """Return what a record or a container holds, each part with the step that leads to it. The result is a copy."""
    cls: type = value.__class__
    if issubclass(cls, dict):
        items = list(value.items())
        return [*items, *((("key", key), key) for key, _ in items)]
    if issubclass(cls, list | tuple | deque):
        return enumerate(list(value))
    if issubclass(cls, set | frozenset):
        return [(item, item) for item in list(value)]
    kind = kind_of(value.__class__)
    if kind is None or kind.code not in _RECORDS_WITH_ATTRIBUTES:
        return ()
    slots = list(kind.names) if kind.code is Code.STRUCT else slot_names(kind.cls)
    attributes: dict[str, object] = getattr(value, "__dict__", {}) | slot_values(value, slots)
    return attributes.items()
