"""Finds sets in recorded data whose order differs between processes, so that a replay could act differently."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import islice
from typing import Any, cast
from uuid import UUID

OBJECTS_MAX = 50
"""The most objects that one search looks into. It only leads to a warning, and must not slow a large result down."""

ITEMS_MAX = 50
"""The most items of one object that are looked at."""

SCALARS = frozenset({type(None), bool, int, float, str, bytes})
_STABLE_HASHES = frozenset({bool, int, float, UUID})


def has_unordered_set(value: object) -> bool:
    """Return whether a value is or contains a set that another process may iterate in another order."""
    pending = [value]
    for _ in range(OBJECTS_MAX):
        if not pending:
            break
        found = pending.pop()
        if isinstance(found, set | frozenset):
            items = list(islice(cast("set[object]", found), ITEMS_MAX))
            if len(items) > 1 and not _STABLE_HASHES.issuperset(map(type, items)):
                return True
        else:
            pending += [part for part in islice(_parts(found), ITEMS_MAX) if type(part) not in SCALARS]
    return False


def _parts(value: object) -> Iterable[object]:
    """Return the items of a container, or the fields of a record."""
    if isinstance(value, dict):
        return cast("dict[object, object]", value).values()
    if isinstance(value, list | tuple):
        return cast("list[object]", value)
    return (field for _, field in _fields_of(value))


def _fields_of(value: object) -> Iterable[tuple[str, Any]]:
    """Return the names and values of the fields of a dataclass, a struct or a pydantic model. Others have none."""
    cls = type(value)
    if hasattr(cls, "__pydantic_validator__") and hasattr(value, "__dict__"):
        return vars(value).items()  # Reading a deprecated field would warn.
    fields = getattr(cls, "__dataclass_fields__", None) or getattr(cls, "__struct_fields__", ())
    return ((name, getattr(value, name, None)) for name in fields)
