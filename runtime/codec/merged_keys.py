"""Builds the dicts and sets of stored data, and refuses one that would lose an entry.

Records that differ only in a field which their class lacks here are equal. As keys, one would replace the other.
"""

from collections.abc import Callable, Collection, Iterable
from typing import Any

from ringcast.errors import CodecError


def whole_dict(pairs: list[tuple[Any, Any]]) -> dict[Any, Any]:
    """Return the dict of these pairs. A str may be repeated; see `value_format`."""
    made = dict(pairs)
    if len(made) < len(pairs):
        _refuse_repeated(key for key, _ in pairs if type(key) is not str)
    return made


def whole_set(make: Callable[[list[Any]], Any], items: list[Any]) -> object:
    """Return the set or frozenset of these items."""
    made: Collection[object] = make(items)
    if len(made) < len(items):
        _refuse_repeated(items)
    return made


def _refuse_repeated(keys: Iterable[object]) -> None:
    seen: set[object] = set()
    for key in keys:
        if key in seen:
            raise CodecError(
                f"two stored keys of the type {type(key).__name__} are equal here, because they differ only in a field "
                "that the class lacks. Run the code that wrote them, or raise `schema` and convert them in `migrate`"
            )
        seen.add(key)
