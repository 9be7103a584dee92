"""Rolls a state back in place, so that an attribute which refers to a part of it stays connected.

Before a transaction, `StateParts` notes which objects the state's upper levels consist of. A rollback decodes the last
save and fills those objects with it. It changes no other object: one that the failed turn put into the state may be
shared, such as a constant. Below the noted levels, an unchanged part is kept and a changed one is replaced.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import sys
from collections import deque
from collections.abc import Callable, Container, Iterable
from itertools import islice
from types import CellType, FunctionType, MethodType
from typing import Any

from ringcast.errors import CodecError

NOTED_MAX = 32
"""The containers whose parts are noted, if the actor has attributes that could refer to them."""

SEARCHED_MAX = 2000
"""The objects that a search for a reference to a replaced part visits."""

_SCALARS = frozenset({str, int, float, bool, bytes, type(None)})
_SEQUENCES = frozenset({list, tuple, deque})
_FOLLOWED = MethodType, CellType, dict, list, tuple, deque
_ABSENT = object()


class StateParts:
    """The objects that a state consisted of at one moment."""

    __slots__ = ("_noted", "_pack", "_replaced", "_root", "most")

    def __init__(self, state: object, most: int) -> None:
        """Note the parts of up to `most` containers, from the top."""
        self._root, self.most = state, most
        self._noted: dict[int, tuple[object, Any]] = {}
        """Each container and its parts, by its id."""
        containers = [state]
        for container in containers:
            if (parts := _parts_of(container)) is not None:
                self._noted[id(container)] = container, parts
                if room := most - len(containers):
                    containers += islice(filter(_is_composite, islice(_values(parts), NOTED_MAX)), room)

    def have_moved(self, state: object) -> bool:
        """Return whether a noted object is no longer in its place, even if an equal one is."""
        return bool(self._noted) and (
            state is not self._root or not all(_are_same(then, _parts_of(one)) for one, then in self._noted.values())
        )

    def restored(self, saved: Any, pack: Callable[[object], bytes]) -> Any:
        """Return the state, with the content of `saved`, which is a decoded copy that nothing else refers to."""
        self._pack = pack
        self._replaced: dict[int, object] = {}
        return self._filled(self._root, saved, set())

    def holder_of_replaced(self, attributes: dict[str, Any]) -> str | None:
        """Return the name of an actor's attribute that refers to a part which `restored` had to replace."""
        for name, value in attributes.items() if self._replaced else ():
            if name not in ("context", "state") and self._reaches(value, self._replaced):
                return name
        return None

    def is_referred_to_by(self, value: object) -> bool:
        """Return whether a value is a noted part of the state, or refers to one."""
        parts = (part for _, parts in self._noted.values() for part in _values(parts) if type(part).__hash__ is None)
        return self._reaches(value, self._noted.keys() | map(id, parts))

    def _reaches(self, value: object, wanted: Container[int]) -> bool:
        found = [value]
        for one in islice(found, SEARCHED_MAX):
            if id(one) in wanted:
                return True
            if id(one) not in self._noted and len(found) < SEARCHED_MAX:
                found += islice(_referents(one), SEARCHED_MAX)
        return False

    def _replace(self, old: object) -> None:
        """Note that a part leaves the state, with the mutable parts inside it."""
        self._replaced[id(old)] = old
        found = [old]
        for one in islice(found, SEARCHED_MAX):
            if type(one).__hash__ is None:
                self._replaced[id(one)] = one
            if len(found) < SEARCHED_MAX:
                found += islice(filter(_is_composite, _values(_parts_of(one) or ())), SEARCHED_MAX)

    def _filled(self, old: Any, saved: Any, seen: set[int]) -> Any:
        """Return `old`, which was at this place before the turn, with the content of `saved`; or else `saved`."""
        if old.__class__ is not saved.__class__ or not _is_composite(old) or id(old) in seen:
            return saved
        seen.add(id(old))  # an object that is in the state twice gets the content of its first place
        if old.__class__ in (set, bytearray):
            return _refilled(old, saved)
        if (wanted := _parts_of(saved)) is None:
            if self._is_equal(old, saved) or _fill_array(old, saved):
                return old
            self._replace(old)
            return saved
        is_noted = id(old) in self._noted
        before = self._noted[id(old)][1] if is_noted else _parts_of(old)
        for place in list(wanted) if wanted.__class__ is dict else range(min(len(wanted), len(before))):
            if not _is_composite(wanted[place]) or (before.__class__ is dict and place not in before):
                continue
            part = before[place]
            if is_noted:
                wanted[place] = self._filled(part, wanted[place], seen)
            elif id(part) not in seen and self._is_equal(part, wanted[place]):
                seen.add(id(part))
                wanted[place] = part
            elif _is_composite(part):
                self._replace(part)
        return _with_parts(old, wanted, saved)

    def _is_equal(self, one: object, other: object) -> bool:
        try:
            return self._pack(one) == self._pack(other)
        except CodecError:
            return False


def _is_composite(value: object) -> bool:
    return type(value) not in _SCALARS


def _values(parts: Any) -> Iterable[object]:
    values: Iterable[object] = parts.values() if parts.__class__ is dict else parts
    return values


def _are_same(parts: Any, others: Any) -> bool:
    pairs = zip(_values(parts), _values(others), strict=False)
    return len(parts) == len(others) and all(one is other or not _is_composite(one) for one, other in pairs)


def _parts_of(value: Any) -> Any:
    """Return the parts of a container or a record as a new list or dict; None for any other value."""
    kind = value.__class__
    if kind in _SEQUENCES:
        return list(value)
    if dict in kind.__mro__:
        return dict(value)
    if (slots := _slots_of(kind)) is None:
        return None
    parts: dict[str, Any] = dict(getattr(value, "__dict__", {}))
    if slots:
        parts |= {name: getattr(value, name) for name in slots if hasattr(value, name)}
    return parts


@functools.lru_cache(256)
def _slots_of(kind: Any) -> tuple[str, ...] | None:
    """Return the names of a record's fields outside its ``__dict__``; None if the class is no record."""
    if not any(hasattr(kind, mark) for mark in ("__dataclass_fields__", "__struct_fields__", "model_fields")):
        return None
    names: list[str] = [name for base in kind.__mro__ for name in base.__dict__.get("__slots__", ())]
    return tuple(name for name in names if name not in ("__dict__", "__weakref__"))


def _with_parts(old: Any, parts: Any, saved: object) -> Any:
    """Give `old` these parts and return it. If that is impossible, return an equal value."""
    kind: type = old.__class__
    if kind is tuple:
        is_same = _are_same(parts, old) and all(a == b for a, b in zip(parts, old, strict=True) if type(a) in _SCALARS)
        return old if is_same else tuple(parts)
    if kind in _SEQUENCES or issubclass(kind, dict):
        return _refilled(old, parts)
    if hasattr(old, "__dict__"):
        _refilled(vars(old), {name: parts.pop(name) for name in vars(saved)})
    assign = setattr if hasattr(old, "__struct_fields__") else object.__setattr__
    for name, part in parts.items():
        if getattr(old, name, _ABSENT) is not part:
            with contextlib.suppress(AttributeError):  # a frozen Struct, whose field cannot have changed
                assign(old, name, part)
    return old


def _fill_array(old: Any, saved: Any) -> bool:
    """Give an array the content of `saved`; return False if it is none, or has another shape."""
    is_array = getattr(sys.modules.get("numpy"), "ndarray", None) in old.__class__.__mro__
    if not (is_array and (old.shape, old.dtype) == (saved.shape, saved.dtype) and old.flags.writeable):
        return False
    old[...] = saved
    return True


def _refilled(container: Any, content: Any) -> Any:
    container.clear()
    (getattr(container, "extend", None) or container.update)(content)
    return container


def _referents(value: object) -> Iterable[object]:
    """Return what an application's object refers to, without following code, modules or the runtime."""
    if isinstance(value, FunctionType):
        return value.__closure__ or ()
    if issubclass(type(value), _FOLLOWED):
        return gc.get_referents(value)
    if isinstance(value, type) or type(value).__module__.partition(".")[0] in ("builtins", "ringcast", "asyncio"):
        return ()
    return list(getattr(value, "__dict__", {}).values())
