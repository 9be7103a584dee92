"""Searches the application's code that a function of `Dict.update` can reach, for what decides which dict it needs.

Two things pull in opposite directions. A lookup with a default, such as ``room.pop("ann", {})``, can only be recognised
by a subclass of `dict`. A test such as ``type(room) is dict`` fails for that subclass. The search follows the names
that functions use, and does not enter libraries. It can miss code, so `update` warns of a result that looks wrong.
"""

from __future__ import annotations

import functools
import inspect
import operator
import sysconfig
from collections import deque
from collections.abc import Iterator, Sequence
from types import BuiltinFunctionType, CodeType, FunctionType, MethodType, ModuleType
from typing import Any

from ringcast.interpreter.code_objects import closure_of, file_of, names_in
from ringcast.interpreter.dict_lookups import LOOKUP_NAMES, Findings, findings_in

_LIBRARIES = tuple({sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")})
SCALARS = frozenset({type(None), bool, int, float, str, bytes})
_TABLES = frozenset({dict, tuple, list, set, frozenset})

OBJECTS_MAX = 500
"""The most objects that one search looks at, nearest first. A longer container is taken for data, and is skipped."""


def search(function: object, arguments: Sequence[object]) -> Findings:
    """Return what a function does, together with the application's functions that it names or is given."""
    found = [findings_in(code) for code in _reachable_code(function, arguments)]
    if any(map(_may_stand_for_lookup, arguments)):
        found.append(Findings(has_lookup=True, has_open_lookup=True))
    return Findings(
        tests_exact_type=any(one.tests_exact_type for one in found),
        has_lookup=any(one.has_lookup for one in found),
        has_open_lookup=any(one.has_open_lookup for one in found),
    )


def _may_stand_for_lookup(argument: object) -> bool:
    """Return whether an argument is a lookup without any code to read, such as ``dict.pop``, or the name of one."""
    if _type_of(argument) is str:
        return argument in LOOKUP_NAMES
    return _type_of(argument) is operator.methodcaller or any(argument is getattr(dict, name) for name in LOOKUP_NAMES)


def _reachable_code(function: object, arguments: Sequence[object]) -> Iterator[CodeType]:
    waiting: deque[Any] = deque([function, *arguments])
    seen: dict[int, object] = {}  # holds the objects, so that their ids stay unique
    owners = [one for one in arguments if _may_have_methods(one)]
    own_package: str | None = None
    while waiting and len(seen) < OBJECTS_MAX:
        one = waiting.popleft()
        kind = _type_of(one)
        if kind in SCALARS or kind is BuiltinFunctionType or id(one) in seen:
            continue
        seen[id(one)] = one
        if kind is not FunctionType:
            if _may_have_methods(one):
                owners.append(one)
            waiting += _parts_of(one)
            continue
        package = str(one.__module__).partition(".")[0]
        own_package = own_package or package  # the application may be installed like a library
        if package == own_package or not file_of(one.__code__).startswith(_LIBRARIES):
            yield one.__code__
            waiting += _named_by(one, owners)


def _type_of(value: object) -> type[object]:
    """Return the real class of a value. Unlike ``__class__``, this runs no code of a proxy."""
    return type(value)


def _may_have_methods(value: object) -> bool:
    kind = type(value)
    return not (kind in SCALARS or kind in _TABLES or kind is FunctionType)


def _parts_of(value: Any) -> list[object]:
    """Return what may run when something other than a function is called, or is used as a table of functions."""
    kind = _type_of(value)
    if kind in _TABLES:
        return [] if len(value) > OBJECTS_MAX else list(value.values() if kind is dict else value)
    if kind is functools.partial:
        return [value.func, *value.args, *value.keywords.values()]
    if kind in (MethodType, staticmethod, classmethod):
        return [getattr(value, "__self__", None), value.__func__]
    return [inspect.getattr_static(value, name, None) for name in ("__call__", "__wrapped__")]


def _named_by(function: FunctionType, owners: list[object]) -> list[object]:
    """Return a function's globals, free variables and defaults, and the attributes that it names of any object."""
    names = names_in(function.__code__)
    found: list[object] = [function.__globals__[name] for name in names if name in function.__globals__]
    found += closure_of(function)
    found += [function.__defaults__, function.__kwdefaults__]
    with_methods = [*filter(_may_have_methods, found), *owners]
    return found + [attribute for owner in with_methods for attribute in _attributes_of(owner, names)]


def _attributes_of(owner: object, names: Sequence[str]) -> list[object]:
    """Return some attributes of an object, without running its code."""
    if type(owner) is ModuleType:  # most owners are, and `getattr_static` is slow
        return [vars(owner).get(name) for name in names]
    return [inspect.getattr_static(owner, name, None) for name in names]
