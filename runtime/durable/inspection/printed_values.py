"""Reads the values that an operator gives to `ringcast state find`, in the forms that the command prints.

JSON has no dates, decimals or enums, and a shell drops the quotes of a text. So each part of a value is taken as it is
written if the index has such a value, and otherwise as the type that the index's entries have in its place.
"""

from __future__ import annotations

import contextlib
import functools
import json
import re
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import TYPE_CHECKING, Any, cast
from uuid import UUID

if TYPE_CHECKING:
    from ....actors.indexes import Index
    from ..indexes.finder import Finder

_TAGS: dict[str, Any] = {
    "bytes": bytes.fromhex,
    "date": date.fromisoformat,
    "datetime": datetime.fromisoformat,
    "decimal": Decimal,
    "time": time.fromisoformat,
    "uuid": UUID,
}

_ISO_DURATION = re.compile(r"(-?)P(?:(\d+)Y)?(?:(\d+)D)?(?:T(?:(\d+)H)?(?:(\d+)M)?(?:([\d.]+)S)?)?")
_PRINTED_DURATION = re.compile(r"()()(?:(-?\d+) days?, )?(\d+):(\d+):([\d.]+)")


class _Float(float):
    """A number that remembers how it was written."""

    text: str

    def __new__(cls, text: str) -> _Float:
        number = super().__new__(cls, text)
        number.text = text
        return number


async def value_of(text: str, finder: Finder, index: Index[Any, Any]) -> object:
    """Return the value of an index that a text stands for."""

    async def first(prefix: tuple[object, ...], reverse: bool = False) -> list[tuple[object, ...]]:
        return [_parts(one.value) async for one in finder.find(index, prefix, None, None, reverse, None, 1, True)]

    if (written := _parsed(text)) is None:
        return None
    value: tuple[object, ...] = ()
    for place, part in enumerate(_parts(written)):
        if not await first((*value, part)):
            ends = await first(value, True) + await first(value) or await first((), True)
            readings = _readings(part, [one[place] for one in ends if len(one) > place])
            found = [one for one in readings if len(readings) > 1 and await first((*value, one))]
            value += ((found or readings)[0],)
        else:
            value += (part,)
    return value


def _parts(value: object) -> tuple[object, ...]:
    return cast("tuple[object, ...]", value) if isinstance(value, tuple) else (value,)


def _parsed(text: str) -> object:
    """Parse a value as JSON, in which ``{"date": "2026-01-31"}`` stands for a date; or else a plain text."""

    def typed(found: object) -> object:
        if isinstance(found, list):
            return tuple(map(typed, cast("list[object]", found)))
        if isinstance(found, dict):
            tagged = list(cast("dict[str, object]", found).items())
            if len(tagged) != 1 or tagged[0][0] not in _TAGS:
                raise ValueError(f"an object has one of the keys {', '.join(_TAGS)}")
            return _TAGS[tagged[0][0]](tagged[0][1])
        return found

    try:
        try:
            found = json.loads(text, parse_float=_Float)
        except ValueError:
            return text
        return typed(found)
    except RecursionError:
        raise ValueError("a value is nested too deeply") from None


def _readings(part: object, examples: list[object]) -> list[object]:
    """Return what a part may stand for among such values, the likeliest first."""
    is_number = isinstance(part, int | float)
    if any(type(one) is type(part) is not tuple or (is_number and type(one) in (int, float)) for one in examples):
        return [part]
    found: list[object] = []
    for example in examples:
        with contextlib.suppress(ValueError, ArithmeticError):
            found += _like(part, example)
    return [one for one in found if one == one] or [part]


def _like(part: object, example: object) -> list[object]:
    if isinstance(example, Enum):
        members: Any = type(example).__members__
        names = str(part).split("|")
        if all(name in members for name in names):
            return [functools.reduce(lambda flags, name: flags | members[name], names[1:], members[names[0]])]
        return _readings(part, [example.value])
    if isinstance(part, tuple) and isinstance(example, tuple):
        inner = _parts(cast("object", example))
        return [tuple(_readings(one, [*inner[at : at + 1]])[0] for at, one in enumerate(_parts(cast("object", part))))]
    if not isinstance(part, str | int | float):
        return []
    return _of_text(part if isinstance(part, str) else getattr(part, "text", json.dumps(part)), example)


def _of_text(text: str, example: object) -> list[object]:
    match example:
        case str():
            return [text]
        case bytes():
            return [*([bytes.fromhex(text)] if re.fullmatch("([0-9a-f]{2})*", text) else []), text.encode()]
        case date() | time():
            return [type(example).fromisoformat(text)]
        case timedelta() if found := _ISO_DURATION.fullmatch(text) or _PRINTED_DURATION.fullmatch(text):
            years, days, hours, minutes, seconds = (float(one or 0) for one in found.groups()[1:])
            return [timedelta(365 * years + days, seconds, minutes=minutes, hours=hours) * (-1 if found[1] else 1)]
        case UUID():
            return [UUID(text)]
        case int() | float() | Decimal():
            return [float(text) if isinstance(example, float) else Decimal(text)]
        case _:
            return []
