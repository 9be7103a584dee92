"""Tells a value that the function of `Dict.update` has only looked up from a new one.

A part of a list or a dict is recognised by its identity. The default of ``room.pop("absent", {})`` is not. There are
two ways to tell it:

* A *self-contained* function uses nothing but operators, the methods of built-in types and a few built-in functions. If
  it has lookups, it gets a subclass of `dict` that notes what they return, and cannot notice that.
* Any other may test ``type(value) is dict``, and gets the plain value. Its result replaces a dict only if it visibly
  continues it. An empty dict offers nothing to compare with, and so is always watched.
"""

import builtins
import copy
import inspect
from collections.abc import Callable, Iterator, Mapping, Sequence
from types import FunctionType
from typing import Any, NamedTuple

from ringcast.interpreter.code_objects import names_in
from ringcast.interpreter.lazy_imports import LAZY_IMPORT

_CONTAINERS = frozenset({dict, list, tuple})
_LOOKUPS = frozenset({"get", "pop"})
_METHODS = frozenset(name for kind in (dict, list, set, str) for name in dir(kind) if not name.startswith("_"))
_FUNCTIONS = frozenset(
    {"abs", "all", "any", "bool", "enumerate", "float", "int", "isinstance", "len", "list", "max", "min", "range"}
    | {"reversed", "round", "set", "sorted", "str", "sum", "tuple", "zip"}
)
"""Without `dict`, because ``dict.get(room, …)`` would bypass a subclass."""


class FunctionResult(NamedTuple):
    """What a function has returned.

    Attributes:
        value: The result itself.
        is_item: Whether it is an item of the stored value, or what a lookup in that has returned.
        may_be_looked_up: Whether it may otherwise have come out of the stored value, and so be no new one.
    """

    value: Any
    is_item: bool = False
    may_be_looked_up: bool = False


def call_watching(fn: Callable[..., Any], value: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> FunctionResult:
    """Call `fn`, which may change `value` in place, and say where its result has come from."""
    is_dict = value.__class__ is dict
    if not is_dict and value.__class__ is not list:
        return FunctionResult(fn(value, *args, **kwargs))
    names = _names_if_self_contained(fn, [*args, *kwargs.values()])
    if (is_dict and not value) or (names is not None and not _LOOKUPS.isdisjoint(names)):
        return _call_with_subclass(fn, value, args, kwargs)

    is_in_doubt = is_dict and names is None
    if is_in_doubt:
        _renew_keys(value)
    items = list(_items_of(value))
    result = fn(value, *args, **kwargs)
    outcome = _located(result, value, items)
    return outcome._replace(may_be_looked_up=True) if is_in_doubt and not _continues(value, result) else outcome


def _names_if_self_contained(fn: object, arguments: list[Any]) -> tuple[str, ...] | None:
    """Return the globals and attributes that a function names, unless it may reach further code."""
    if type(fn) is not FunctionType:
        return None
    names = names_in(fn.__code__)
    try:
        reached = [cell.cell_contents for cell in fn.__closure__ or ()]
    except ValueError:  # a cell is empty
        return None
    reached += [*arguments, *(fn.__defaults__ or ()), *(fn.__kwdefaults__ or {}).values()]
    for name in names:
        if name in fn.__globals__:
            reached.append(fn.__globals__[name])
        elif name not in _FUNCTIONS and (name not in _METHODS or name in vars(builtins)):
            return None
    has_code = any(callable(one) or inspect.ismodule(one) or type(one) is LAZY_IMPORT for one in _parts_of(reached))
    return None if has_code else names


def _located(result: Any, value: Any, items: list[Any]) -> FunctionResult:
    """Look for a result among some items and the present ones of a value, and then in its depths."""
    if any(result is item for item in (*items, *_items_of(value))):
        return FunctionResult(result, is_item=True)
    is_within = result.__class__ in _CONTAINERS and any(result is part for part in _parts_of(value))
    return FunctionResult(result, may_be_looked_up=is_within)


def _parts_of(value: Any) -> list[Any]:
    """Return a value, and all that it holds in lists, tuples and dicts at any depth."""
    parts = [value]
    seen: set[int] = set()
    for part in parts:  # grows while it is read
        if part.__class__ in _CONTAINERS and id(part) not in seen:
            seen.add(id(part))
            parts += _items_of(part)
    return parts


def _items_of(container: Any) -> Iterator[Any]:
    return iter(container.values() if container.__class__ is dict else container)


# ---- comparing with the old value ----------------------------------------------------------------


def _renew_keys(value: dict[Any, Any]) -> None:
    """Replace the texts among the keys by copies. Decoded ones are interned, and so identical to those in code."""
    entries = [(f"{key} "[:-1] if type(key) is str else key, item) for key, item in value.items()]
    value.clear()
    value.update(entries)


def _continues(old: dict[Any, Any], new: Any) -> bool:
    """Return whether a result was made from a dict: it has all its keys, or is a selection of its entries."""
    if not issubclass(new.__class__, dict):
        return False
    if old.keys() <= new.keys():
        # A copy, as from ``old | patch``, has the very objects of the keys. A default only has equal ones.
        is_copy = not set(map(id, old)).isdisjoint(map(id, new))
        return is_copy or all(old[key] is new[key] for key in old)
    return bool(new) and all(key in old and old[key] is new[key] for key in new)


# ---- watching the lookups ------------------------------------------------------------------------


def _call_with_subclass(
    fn: Callable[..., Any], value: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> FunctionResult:
    """Call `fn` with a copy of a value whose dicts are watched, and then give the value that copy's content."""
    returned: list[object] = []
    watched = _watched(value, returned, {})
    items = list(_items_of(watched))
    result = fn(watched, *args, **kwargs)
    if inspect.iscoroutine(result):  # it is refused, and cannot be copied
        return FunctionResult(result)
    outcome = _located(result, watched, items + returned)
    content, result = copy.deepcopy((watched, result))  # The copies are plain dicts.
    value.clear()
    (value.update if value.__class__ is dict else value.extend)(content)
    return outcome._replace(value=value if result is content else result)


def _watched(value: Any, returned: list[object], copies: dict[int, Any]) -> Any:
    """Return a copy of some nested lists and dicts, in which the lookups add their results to `returned`."""
    kind = value.__class__
    if kind is not list and kind is not dict:
        return value
    if id(value) not in copies:
        made: Any = [] if kind is list else _WatchedDict.empty(returned)
        copies[id(value)] = made
        if kind is list:
            made.extend(_watched(item, returned, copies) for item in value)
        else:
            made.update({key: _watched(item, returned, copies) for key, item in value.items()})
    return copies[id(value)]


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
    def empty(cls, returned: list[object]) -> _WatchedDict:
        watched = super().__new__(cls)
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
