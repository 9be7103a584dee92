"""Tells a value that the function of `Dict.update` has only looked up from a new one, by comparing it with the old.

A part of a list or a dict is recognised by its identity. The default of ``room.pop("absent", {})`` is not, so a result
replaces a dict only if it visibly continues it. An empty dict offers nothing to compare with, so the function gets a
subclass instead, which notes what its lookups return.
"""

from __future__ import annotations

import copy
import inspect
import weakref
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

_CONTAINERS = frozenset({dict, list, tuple})


def call_watching(
    fn: Callable[..., Any], value: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[Any, bool]:
    """Return the result of `fn`, and whether that is an item of the value, or the default of a lookup in it."""
    if value.__class__ is not list and value.__class__ is not dict:
        return fn(value, *args, **kwargs), False
    items = list(_items_of(value))
    if value.__class__ is dict and not value:
        result, is_default = _call_with_empty(fn, value, args, kwargs)
    else:
        result, is_default = fn(value, *args, **kwargs), False
    return result, is_default or any(result is item for item in (*items, *_items_of(value)))


def may_be_looked_up(value: Any, result: Any) -> bool:
    """Return whether a result that is no item of the value may still have come out of it, and so be no new value."""
    if value.__class__ is dict:
        return not _continues(value, result) or _is_within(value, result)
    return value.__class__ is list and result.__class__ is list and _is_within(value, result)


def _continues(old: dict[Any, Any], new: Any) -> bool:
    """Return whether a result has all the keys of a dict, or is a selection of its entries."""
    if not issubclass(new.__class__, dict):
        return not old
    return old.keys() <= new.keys() or (bool(new) and all(key in old and old[key] is new[key] for key in new))


def _is_within(value: Any, result: object) -> bool:
    """Return whether a result is one of the containers in a value, at any depth."""
    containers = [value]
    seen: set[int] = set()
    for container in containers:  # grows while it is read
        if container is result:
            return True
        if id(container) not in seen:
            seen.add(id(container))
            containers += [item for item in _items_of(container) if item.__class__ in _CONTAINERS]
    return False


def _items_of(container: Any) -> Iterator[Any]:
    return iter(container.values() if container.__class__ is dict else container)


def _call_with_empty(
    fn: Callable[..., Any], value: dict[Any, Any], args: Sequence[Any], kwargs: Mapping[str, Any]
) -> tuple[Any, bool]:
    """Return the result of `fn` for an empty dict, and whether a lookup in the dict has returned it."""
    watched = _WatchedDict.empty()
    result = fn(watched, *args, **kwargs)
    is_default = any(result is one for one in watched.returned)
    value.update(watched)
    reference = weakref.ref(watched)
    del watched
    if (kept := reference()) is not None and not inspect.iscoroutine(result):  # the result may contain it
        result = copy.deepcopy(result, {id(kept): value})
    return result, is_default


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
    def empty(cls) -> _WatchedDict:
        watched = super().__new__(cls)
        watched.returned = []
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
