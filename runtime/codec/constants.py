"""Small values that recur in message after message, and whose extensions a codec remembers in both directions.

They are enum members, time zones, and short sets of names, of which every pydantic model has one.
"""

import datetime
import enum
import operator
import zoneinfo
from collections.abc import Callable, Hashable
from typing import Any

from .extensions import Code
from .ordered_sets import StoredOrderSet

REMEMBERED_MAX = 512
"""Entries of one table, which is emptied when it is full."""

PAYLOAD_MAX = 512
"""The most bytes of an extension that is remembered."""

CODES = frozenset({Code.SET, Code.ENUM, Code.TIMEZONE, Code.ZONE, Code.PICKLE})
"""The codes that such values have."""

_NAMES_MAX = 64
_NAMES = frozenset({str})


def key_function(cls: type[Any]) -> Callable[[Any], Hashable] | None:
    """Return a function that gives instances the same key only if they pack alike, and None to any other."""
    if cls is set or cls is StoredOrderSet:
        return _names
    if cls is zoneinfo.ZoneInfo:
        return operator.attrgetter("key")
    if cls is datetime.timezone:
        return operator.methodcaller("__getinitargs__")
    if is_parsed_zone(cls):
        return operator.methodcaller("utcoffset", None)
    if issubclass(cls, enum.Enum) and not issubclass(cls, enum.Flag) and cls._missing_.__module__ == "enum":
        return operator.attrgetter("_name_")
    return None


def is_parsed_zone(cls: type) -> bool:
    """Return whether `cls` is the class of the fixed offsets that pydantic gives the times it parses."""
    return cls.__name__ == "TzInfo" and cls.__module__.startswith("pydantic_core")


def _names(value: set[object]) -> Hashable:
    return tuple(value) if len(value) <= _NAMES_MAX and _NAMES.issuperset(map(type, value)) else None


def remembering(key_of: Callable[[Any], Hashable], encode: Callable[[Any], Any]) -> Callable[[Any], object]:
    """Return a function like `encode`, which gives a value's extension, that calls it once for each key."""
    table: dict[Hashable, object] = {}

    def remembered(value: object) -> object:
        extension: Any = table.get(key := key_of(value))
        if extension is None:
            extension = encode(value)
            if key is not None and len(extension[1]) <= PAYLOAD_MAX:
                if len(table) >= REMEMBERED_MAX:
                    table.clear()
                table[key] = extension
        return extension

    return remembered


def remember(table: dict[bytes, Callable[[], object]], payload: bytes, value: Any) -> None:
    """Enter a function that gives a decoded value again, if the value is one of these."""
    key = key_function(value.__class__)
    if key is not None and key(value) is not None:
        if len(table) >= REMEMBERED_MAX:
            table.clear()
        if value.__class__ is StoredOrderSet:
            table[payload] = value.copier()
        else:
            table[payload] = value.copy().copy if value.__class__ is set else lambda: value
