"""Rolls a state back in place, so that an attribute which refers to a part of it stays connected.

Before a transaction, `StateParts` notes which objects the state's upper levels consist of. A rollback decodes the last
save and fills those objects with it. It changes no other object: one that the failed turn put into the state may be
shared, such as a constant. Below the noted levels, an unchanged part is kept and a changed one is replaced.
"""

from __future__ import annotations

import dataclasses
import gc
from collections import deque
from collections.abc import Callable, Iterable
from itertools import islice
from types import CellType, FunctionType, MethodType
from typing import Any, cast

from ringcast.errors import CodecError

NOTED_MAX = 32
"""The containers whose parts are noted, if the actor has attributes that could refer to them."""

SEARCHED_MAX = 2000
"""The objects that a search for a reference to a replaced part visits."""

_SCALARS = frozenset({str, int, float, bool, bytes, type(None)})
_LEAVES = set | bytearray


class StateParts:
    """The objects that a state consisted of at one moment."""

    __slots__ = ("_noted", "_pack", "_replaced", "_root")

    def __init__(self, state: object, most: int) -> None:
        """Note the parts of up to `most` containers, from the top."""
        self._root = state
        self._noted: dict[int, Any] = {}
        """A shallow copy of each container, by its id. The copy above it keeps it alive."""
        containers = [state]
        for container in containers:
            if (parts := _parts_of(container)) is not None:
                self._noted[id(container)] = parts
                if room := most - len(containers):
                    below = islice(parts.values() if isinstance(parts, dict) else parts, NOTED_MAX)
                    containers += islice((part for part in below if type(part) not in _SCALARS), room)

    def restored(self, saved: Any, pack: Callable[[object], bytes]) -> Any:
        """Return the state, with the content of `saved`, which is a decoded copy that nothing else refers to."""
        self._pack = pack
        self._replaced: dict[int, object] = {}
        return self._filled(self._root, saved, set())

    def holder_of_replaced(self, attributes: dict[str, Any]) -> str | None:
        """Return the name of an attribute that refers to a part which `restored` had to replace."""
        replaced, self._replaced = self._replaced, {}
        for name, value in attributes.items() if replaced else ():
            found = [value]
            for one in islice(found, SEARCHED_MAX):
                if id(one) in replaced:
                    return name
                if id(one) not in self._noted and len(found) < SEARCHED_MAX:
                    found += islice(_referents(one), SEARCHED_MAX)
        return None

    def _filled(self, old: Any, saved: Any, seen: set[int]) -> Any:
        """Return `old`, which was at this place before the turn, with the content of `saved`; or else `saved`."""
        kind = type(cast(object, old))
        if kind is not type(saved) or kind in _SCALARS or id(old) in seen:
            return saved
        seen.add(id(old))  # an object that is in the state twice gets the content of its first place
        if isinstance(old, _LEAVES):
            return _refilled(old, saved)
        wanted, noted = _parts_of(saved), self._noted.get(id(old))
        if wanted is None:
            return old if self._is_same(old, saved) else saved
        before: Any = _parts_of(old) if noted is None else noted
        for place in list(wanted) if isinstance(wanted, dict) else range(min(len(wanted), len(before))):
            if type(wanted[place]) in _SCALARS or (isinstance(before, dict) and place not in before):
                continue
            part: object = before[place]
            if noted is not None:
                wanted[place] = self._filled(part, wanted[place], seen)
            elif id(part) not in seen and self._is_same(part, wanted[place]):
                seen.add(id(part))
                wanted[place] = part
            elif type(part) not in _SCALARS:
                self._replaced[id(part)] = part
        return _with_parts(old, wanted, saved)

    def _is_same(self, one: object, other: object) -> bool:
        try:
            return self._pack(one) == self._pack(other)
        except CodecError:
            return False


def _parts_of(value: Any) -> Any:
    """Return the parts of a container or a record as a new list or dict; None for any other value."""
    kind = type(cast(object, value))
    if kind in _SCALARS:
        return None
    if isinstance(value, dict):
        return dict(cast("dict[Any, Any]", value))
    if kind is list or kind is tuple or kind is deque:
        return list(value)
    if not (dataclasses.is_dataclass(kind) or hasattr(kind, "__struct_fields__") or hasattr(kind, "model_fields")):
        return None
    slots = [name for base in kind.__mro__ for name in vars(base).get("__slots__", ()) if name not in _NO_FIELDS]
    return {name: getattr(value, name) for name in slots if hasattr(value, name)} | getattr(value, "__dict__", {})


_NO_FIELDS = frozenset({"__dict__", "__weakref__"})


def _with_parts(old: Any, parts: Any, saved: Any) -> Any:
    """Give `old` these parts and return it. If that is impossible, return an equal value."""
    if type(old) is tuple:
        is_same = len(old) == len(parts) and all(a is b or type(b) in _SCALARS for a, b in zip(old, parts, strict=True))
        return cast(object, old if is_same else tuple(parts))
    if isinstance(old, dict | list | deque):
        return _refilled(old, parts)
    attributes: dict[str, Any] | None = getattr(old, "__dict__", None)
    in_dict: Iterable[str] = getattr(saved, "__dict__", ())
    if attributes is not None:
        _refilled(attributes, {name: parts.pop(name) for name in in_dict})
    for name, part in parts.items():
        if getattr(old, name, _NO_FIELDS) is not part:
            try:
                (setattr if hasattr(old, "__struct_fields__") else object.__setattr__)(old, name, part)
            except AttributeError:  # a frozen Struct, whose field cannot have changed
                continue
    return old


def _refilled(container: Any, content: Any) -> Any:
    container.clear()
    (container.update if isinstance(container, dict | set) else container.extend)(content)  # pyright: ignore
    return cast(object, container)


def _referents(value: object) -> Iterable[object]:
    """Return what an application's object refers to, without following code, modules or the runtime."""
    if isinstance(value, FunctionType):
        return value.__closure__ or ()
    if isinstance(value, MethodType | CellType | dict | list | tuple | deque):
        return gc.get_referents(value)
    if isinstance(value, type) or type(value).__module__.partition(".")[0] in ("builtins", "ringcast", "asyncio"):
        return ()
    return list(getattr(value, "__dict__", {}).values())
