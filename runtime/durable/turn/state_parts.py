"""Rolls a state back in place, so that an attribute which refers to a part of it stays connected.

Before a transaction, `StateParts` notes which objects the state's upper levels consist of. A rollback decodes the last
save and fills those objects with it. It changes no other object: one that the failed turn put into the state may be
shared, such as a constant. Below the noted levels, an unchanged part is kept and a changed one is replaced.
"""

from __future__ import annotations

import contextlib
import functools
import gc
import inspect
import sys
from collections import deque
from collections.abc import Callable, Container, Iterable
from enum import Enum
from itertools import islice
from types import CellType, CodeType, FrameType, FunctionType, MethodType, ModuleType
from typing import Any

from ringcast.errors import CodecError

NOTED_MAX = 32
"""The containers whose parts are noted, if the actor has attributes that could refer to them."""

SEARCHED_MAX = 2000
"""The objects that a search for a reference to the state visits."""

HELD_MAX = 20_000
"""The objects, without numbers and texts, that a search for a reference to a replaced part visits in one attribute."""

_SCALARS = frozenset({str, int, float, bool, bytes, type(None)})
_SEQUENCES = frozenset({list, tuple, deque})
_FOLLOWED = MethodType, CellType, dict, list, tuple, deque
_NOT_DATA = type, ModuleType, CodeType, FrameType
_MACHINERY = "ringcast", "asyncio", "_asyncio", "uvloop", "logging"
_ABSENT = object()


class StateParts:
    """The objects that a state consisted of at one moment."""

    __slots__ = ("_ids", "_noted", "_pack", "_replaced", "_root", "most")

    def __init__(self, state: object, most: int) -> None:
        """Note the parts of up to `most` containers, from the top."""
        self._root, self.most = state, most
        self._noted: dict[int, tuple[object, Any]] = {}
        """Each container and its parts, by its id."""
        self._ids: set[int] | None = None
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

    def holder_of_replaced(self, actor: object) -> tuple[str | None, bool]:
        """Return the name of an attribute that may refer to a part which `restored` has replaced, and if it does."""
        too_large = None
        for name, value in _attributes_of(actor).items() if self._replaced else ():
            if name not in ("context", "state"):
                if holds := self._holds_replaced(value, actor):
                    return name, True
                too_large = name if holds is None else too_large
        return too_large, False

    @property
    def ids(self) -> Container[int]:
        """The ids of the noted objects, and of the mutable objects directly in them."""
        if self._ids is None:
            parts = (part for _, parts in self._noted.values() for part in _values(parts))
            self._ids = {*self._noted, *(id(part) for part in parts if type(part).__hash__ is None)}
        return self._ids

    def is_referred_to_by(self, value: object) -> bool:
        """Return whether a value is a noted part of the state, or refers to one through containers and attributes."""
        found = [value]
        for one in islice(found, SEARCHED_MAX):
            if id(one) in self.ids:
                return True
            if len(found) < SEARCHED_MAX:
                found += islice(_referents(one), SEARCHED_MAX)
        return False

    def _holds_replaced(self, value: object, actor: object) -> bool | None:
        """Return whether a value refers to a replaced part in any way; None if it is too large to tell."""
        found, seen = [value], {id(value), id(actor)}
        for one in islice(found, HELD_MAX):
            if id(one) in self._replaced:
                return True
            if id(one) not in self._noted and len(found) <= HELD_MAX:
                parts = (part for part in _all_referents(one) if type(part) not in _SCALARS and id(part) not in seen)
                new = {id(part): part for part in islice(parts, HELD_MAX)}
                seen.update(new)
                found += new.values()
        return None if len(found) > HELD_MAX else False

    def _replace(self, old: object) -> None:
        """Note that a part leaves the state, with the mutable parts inside it."""
        found, seen = [old], set[int]()
        for one in found:  # grows while it is read
            if id(one) not in seen:
                seen.add(id(one))
                if type(one).__hash__ is None or (one is old and not isinstance(old, Enum)):  # members are shared
                    self._replaced[id(one)] = one
                found += filter(_is_composite, _values(_parts_of(one) or ()))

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


def _all_referents(value: object) -> Iterable[object]:
    """Like `_referents`, but also through slots, sets, partials, iterators and the objects of extensions."""
    kind = type(value)
    if type(value) is FunctionType:
        return value.__closure__, value.__defaults__, value.__kwdefaults__
    is_machinery = str(kind.__module__).partition(".")[0] in _MACHINERY and not issubclass(kind, _FOLLOWED)
    return () if is_machinery or issubclass(kind, _NOT_DATA) else gc.get_referents(value)


def _attributes_of(actor: object) -> dict[str, object]:
    members = (item for base in type(actor).__mro__ for item in vars(base).items())
    return {name: getattr(actor, name, None) for name, one in members if inspect.ismemberdescriptor(one)} | vars(actor)
