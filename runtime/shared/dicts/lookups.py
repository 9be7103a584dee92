"""Tells a value that the function of `Dict.update` has only looked up from a new one.

A part of a list or dict is recognised by its identity. The default of ``room.pop("absent", {})`` is not: only a
subclass of `dict` sees that it came from a lookup. So a function gets such a subclass, unless its bytecode shows that
it makes no such lookup and calls nothing unknown, and the value holds no object with code of its own. In doubt it is
watched, which only ``type(value) is dict`` reveals. Code that is seen to make that test, as a recursive merge does,
gets a plain dict, unless it is also seen to make a lookup; see `code_search`. Nested dicts are never watched, for the
same reason. A result that may have come out of a dict that was not watched is stored, with a warning.
"""

from __future__ import annotations

import builtins
import copy
import inspect
import sys
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum, auto
from types import FunctionType
from typing import Any

from ringcast.interpreter.dict_lookups import Findings, globals_if_plain

from .code_search import SCALARS, search

_CONTAINERS = frozenset({tuple, list, set, frozenset})
_METHODS = frozenset(
    {"__class__", "__name__"}
    | {name for kind in (dict, *SCALARS, *_CONTAINERS) for name in dir(kind) if not name.startswith("_")}
)
_HARMLESS = frozenset(
    id(getattr(builtins, name))
    for name in """abs all any bool bytes dict divmod enumerate float frozenset int isinstance iter len list max min
    next range repr reversed round set sorted str sum tuple type zip KeyError LookupError TypeError ValueError
    """.split()  # noqa: SIM905
)
_SEARCHED_MAX = 200
"""The functions and values that are looked at before a function counts as unknown."""


class ResultOrigin(Enum):
    """Where the result of a function has come from."""

    NEW = auto()
    PART = auto()
    """The result is a part of the value, or the default of a lookup in it."""
    DOUBTFUL = auto()
    """It counts as new, but is a deeper part, or may be the default of a lookup that cannot be watched."""
    MISLED = auto()
    """It counts as new, but the function tests for the exact type, and had to be given a subclass of `dict`."""


def call_watching(
    fn: Callable[..., Any], value: Any, args: Sequence[Any], kwargs: Mapping[str, Any], *, takes_scalars: bool
) -> tuple[Any, ResultOrigin]:
    """Return the result of `fn`, and whether that is only something that it got out of the value, a dict or a list.

    `takes_scalars` says that a result other than a dict could replace a dict, so that any default matters.
    """
    if value.__class__ is not list and value.__class__ is not dict:
        return fn(value, *args, **kwargs), ResultOrigin.NEW
    contents = value.values() if value.__class__ is dict else value
    parts = list(contents)
    arguments = [*args, *kwargs.values()]
    may_look_up = value.__class__ is dict and (
        takes_scalars or not _makes_no_lookup([fn, *arguments]) or _holds_code(value)
    )
    found = search(fn, arguments) if may_look_up else Findings()
    needs_watching = found.has_lookup if takes_scalars else found.has_open_lookup
    if value.__class__ is dict and may_look_up and (needs_watching or not found.tests_exact_type):
        watched = _WatchedDict.of(value, parts)
        result = fn(watched, *args, **kwargs)
        value.clear()
        value.update(watched)
        reference = weakref.ref(watched)
        del watched
    else:
        result = fn(value, *args, **kwargs)
        reference = None
    is_part = any(result is part for part in (*parts, *contents))
    if reference and (kept := reference()) is not None and not inspect.iscoroutine(result):  # the result may contain it
        result = copy.deepcopy(result, {id(kept): value})
    if is_part:
        return result, ResultOrigin.PART
    is_unlike = value.__class__ is result.__class__ is dict and value and value.keys().isdisjoint(result)
    if is_unlike and (may_look_up or any(result is one for level in _levels(value) for one in level)):
        return result, ResultOrigin.DOUBTFUL
    return result, ResultOrigin.MISLED if needs_watching and found.tests_exact_type else ResultOrigin.NEW


def _levels(value: object) -> Iterator[list[Any]]:
    """Yield the parts of a value that are no numbers or texts, a list for each depth. Each is visited once."""
    level: list[Any] = [value]
    seen: set[int] = set()
    while level:
        yield level
        parts: list[Any] = []
        for one in level:
            if (one.__class__ is dict or one.__class__ in _CONTAINERS) and id(one) not in seen:
                seen.add(id(one))
                parts += one
                parts += one.values() if one.__class__ is dict else ()
        level = [] if SCALARS.issuperset(map(type, parts)) else [one for one in parts if type(one) not in SCALARS]


def _holds_code(value: object) -> bool:
    """Return whether a value holds an application's object, whose method of a harmless name could do anything."""
    kinds: set[type] = {kind for level in _levels(value) for kind in set(map(type, level))}
    return any(kind.__module__.partition(".")[0] not in sys.stdlib_module_names for kind in kinds)


class _LikeDict(type):
    """Makes a class equal to `dict`, so that libraries which choose by a table of types, as PyYAML does, take it."""

    def __eq__(cls, other: object) -> bool:
        return other is cls or other is dict

    def __hash__(cls) -> int:
        return hash(dict)


class _WatchedDict(dict[Any, Any], metaclass=_LikeDict):
    """A dict that notes what its lookups return. Whatever is made from it or its class is a plain dict."""

    returned: list[object]

    def __new__(cls, *args: Any, **kwargs: Any) -> Any:
        return dict[Any, Any](*args, **kwargs)

    @classmethod
    def of(cls, value: dict[Any, Any], returned: list[object]) -> _WatchedDict:
        watched = super().__new__(cls)
        watched.update(value)
        watched.returned = returned
        return watched

    @property  # type: ignore[misc]
    def __class__(self) -> Any:  # pyright: ignore[reportIncompatibleMethodOverride]
        return dict

    def get(self, key: Any, default: Any = None, /) -> Any:
        self.returned.append(found := super().get(key, default))
        return found

    def pop(self, key: Any, /, *default: Any) -> Any:
        self.returned.append(found := super().pop(key, *default))
        return found

    def __reduce_ex__(self, protocol: object) -> Any:
        return dict, (), None, None, iter(self.items())


_WatchedDict.__name__ = "dict"


def _makes_no_lookup(found: list[Any]) -> bool:
    """Return whether these are only plain values and functions that can reach no `get` or `pop` with a default."""
    seen: set[int] = set(_HARMLESS)
    for one in found:  # grows while it is read
        kind: type = one.__class__
        if kind in SCALARS or id(one) in seen:
            continue
        seen.add(id(one))
        if kind is FunctionType and (names := globals_if_plain(one.__code__, _METHODS)) is not None:
            found += [one.__globals__.get(name, getattr(builtins, name, None)) for name in names]
            try:
                found += [one.__defaults__, one.__kwdefaults__, *(cell.cell_contents for cell in one.__closure__ or ())]
            except ValueError:  # a cell is empty
                return False
        elif (kind is dict or kind in _CONTAINERS) and len(one) <= _SEARCHED_MAX:
            found += one.items() if kind is dict else one
        else:
            return False
        if len(found) > _SEARCHED_MAX:
            return False
    return True
