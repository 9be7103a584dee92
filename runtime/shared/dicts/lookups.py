"""Tells a value that the function of `Dict.update` has only looked up from a new one.

A part of a list or dict is recognised by its identity. The default of ``room.pop("absent", {})`` is not: only a
subclass of `dict` sees that it came from a lookup. That would surprise code that checks the exact type, so a function
gets one only if its bytecode, or that of the application's functions that it names, has a lookup with such a default.
"""

from __future__ import annotations

import contextlib
import copy
import dis
import functools
import inspect
import operator
import sysconfig
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import takewhile
from types import CodeType, FunctionType, MethodType
from typing import Any, cast

_LIBRARIES = tuple({sysconfig.get_path(name) for name in ("stdlib", "purelib", "platlib")})
_CONSTANTS = "LOAD_CONST", "LOAD_SMALL_INT", "LOAD_COMMON_CONSTANT"
_PLAIN_STEPS = (*_CONSTANTS, "LOAD_FAST", "LOAD_DEREF", "PRECALL")
_DATA = frozenset({type(None), bool, int, float, str, bytes, tuple, list, dict, set})


def call_watching(
    fn: Callable[..., Any], value: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[Any, bool]:
    """Return the result of `fn`, and whether that is only something that it got out of the value, a dict or a list."""
    if value.__class__ is not list and value.__class__ is not dict:
        return fn(value, *args, **kwargs), False
    contents = value.values() if value.__class__ is dict else value
    parts = list(contents)
    if value.__class__ is dict and _may_return_default(fn, [*args, *kwargs.values()]):
        watched = _WatchedDict.of(value, parts)
        result = fn(watched, *args, **kwargs)
        value.clear()
        value.update(watched)
        reference = weakref.ref(watched)
        del watched
    else:
        result, reference = fn(value, *args, **kwargs), None
    is_part = any(result is part for part in (*parts, *contents))
    if reference and (kept := reference()) is not None and not inspect.iscoroutine(result):  # the result may contain it
        result = copy.deepcopy(result, {id(kept): value})
    return result, is_part


class _WatchedDict(dict[Any, Any]):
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

    def get(self, key: Any, default: Any = None, /) -> Any:
        self.returned.append(found := super().get(key, default))
        return found

    def pop(self, key: Any, /, *default: Any) -> Any:
        self.returned.append(found := super().pop(key, *default))
        return found

    def __reduce_ex__(self, protocol: object) -> Any:
        return dict, (), None, None, iter(self.items())


def _may_return_default(fn: object, arguments: list[object]) -> bool:
    """Return whether a function, or one that it names or is given, may get a dict from `get` or `pop` as a default."""
    waiting, seen, package = [*arguments, fn], dict[int, object](), None
    while waiting:
        one = waiting.pop()
        if type(one) in _DATA or id(one) in seen:
            continue
        seen[id(one)] = one
        if isinstance(one, operator.methodcaller):
            return True
        if isinstance(one, functools.partial):
            bound = cast("Any", one)
            waiting += [*bound.args, *bound.keywords.values(), bound.func]
        elif isinstance(one, MethodType | staticmethod | classmethod):
            method = cast("Any", one)
            waiting += [getattr(method, "__self__", None), method.__func__]
        elif isinstance(one, FunctionType):
            package = package or _package(one)  # the application may be installed like a library
            if _package(one) == package or not one.__code__.co_filename.startswith(_LIBRARIES):
                if _has_open_lookup(one.__code__):
                    return True
                waiting += _named_by(one, [*arguments, *seen.values()])
        else:
            waiting.append(_attribute(one, "__call__"))
    return False


def _package(fn: FunctionType) -> str:
    return str(fn.__module__).partition(".")[0]


def _attribute(owner: object, name: str) -> object:
    return inspect.getattr_static(owner, name, None)


def _named_by(fn: FunctionType, others: list[object]) -> list[object]:
    """Return the globals and free variables of a function, and the attributes that it names of them and `others`."""
    names = {name for code in _codes(fn.__code__) for name in code.co_names}
    found: list[object] = [fn.__globals__[name] for name in names if name in fn.__globals__]
    for cell in fn.__closure__ or ():
        with contextlib.suppress(ValueError):  # it is empty
            found.append(cell.cell_contents)
    owners = [one for one in (*found, *others) if type(one) not in _DATA and not isinstance(one, FunctionType)]
    return found + [_attribute(owner, name) for owner in owners for name in names]


def _codes(code: CodeType) -> Iterator[CodeType]:
    yield code
    for constant in code.co_consts:
        if isinstance(constant, CodeType):
            yield from _codes(constant)


@functools.lru_cache(maxsize=1024)
def _has_open_lookup(code: CodeType) -> bool:
    """Return whether code names `get` or `pop`, other than to call it with a constant default, or `get` with none."""
    for steps in (list(dis.get_instructions(one)) for one in _codes(code)):
        for at, step in enumerate(steps):
            if step.opname in ("LOAD_ATTR", "LOAD_METHOD") and step.argval in ("get", "pop"):
                given = list(takewhile(lambda one: one.opname.startswith(_PLAIN_STEPS), steps[at + 1 :]))
                call, loads = steps[at + 1 + len(given)], [one for one in given if one.opname != "PRECALL"]
                is_constant = call.arg == 2 and bool(loads) and loads[-1].opname in _CONSTANTS
                if call.opname != "CALL" or not (is_constant or (call.arg == 1 and step.argval == "get")):
                    return True
    return False
