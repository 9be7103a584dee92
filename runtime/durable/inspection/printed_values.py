"""Parses the values that an operator gives to `ringcast state find`, in the forms that the command prints.

JSON has no dates, decimals or enums, and a shell removes the quotes around a string. So the type of ``2026-01-31`` or
``42`` has to be inferred. Each part of a value is taken as it is written if the index has such a value. Otherwise it is
converted to the type of some *examples*: the parts that the index's entries have in the same position.
"""

import contextlib
import json
import re
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, cast
from uuid import UUID

from ringcast._typed_text import parse_duration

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
"""The parsers of values whose type is given explicitly, as in ``{"date": "2026-01-31"}``."""

_HEXADECIMAL = re.compile("([0-9a-f]{2})*")

_Parts = tuple[object, ...]
"""A value of an index, or its first parts. A value that is not a tuple has one part."""


class _WrittenFloat(float):
    """A float that keeps its digits as they were written, in case it stands for a `Decimal` or a string."""

    text: str

    def __new__(cls, text: str) -> _WrittenFloat:
        number = super().__new__(cls, text)
        number.text = text
        return number


async def value_of(text: str, finder: Finder, index: Index[Any, Any]) -> object:
    """Return the value of an index that a command-line argument stands for, as a tuple of parts; None for ``null``."""
    written = _parse(text)
    if written is None:
        return None
    sampler = _IndexSampler(finder, index)
    value: _Parts = ()
    for part in _parts(written):
        inferred = await _infer_part(part, value, sampler)
        value = (*value, inferred)
    return value


class _IndexSampler:
    """Reads single entries of an index."""

    def __init__(self, finder: Finder, index: Index[Any, Any]) -> None:
        self._finder = finder
        self._index = index

    async def has(self, prefix: _Parts) -> bool:
        """Return whether any entry's value begins with these parts."""
        return bool(await self._first(prefix))

    async def examples_after(self, prefix: _Parts) -> list[object]:
        """Return what follows a prefix in its last and its first entry. If it has none, use the index's last entry."""
        values = await self._first(prefix, reverse=True)
        values += await self._first(prefix)
        if not values:
            values = await self._first((), reverse=True)
        position = len(prefix)
        return [value[position] for value in values if len(value) > position]

    async def _first(self, prefix: _Parts, *, reverse: bool = False) -> list[_Parts]:
        """Return a list of at most one value: the first that begins with a prefix."""
        entries = self._finder.find(
            self._index, prefix, start=None, stop=None, reverse=reverse, after=None, limit=1, stale_ok=True
        )
        return [_parts(entry.value) async for entry in entries]


async def _infer_part(part: object, prefix: _Parts, sampler: _IndexSampler) -> object:
    """Return what the part after `prefix` stands for. Of several candidates, one that the index has is preferred."""
    if await sampler.has((*prefix, part)):
        return part
    candidates = _candidates(part, await sampler.examples_after(prefix))
    if len(candidates) > 1:
        present = [candidate for candidate in candidates if await sampler.has((*prefix, candidate))]
        if present:
            return present[0]
    return candidates[0]


def _parts(value: object) -> _Parts:
    return cast("_Parts", value) if isinstance(value, tuple) else (value,)


def _parse(text: str) -> object:
    """Parse an argument as JSON. One that is not JSON is a string."""
    try:
        try:
            data = json.loads(text, parse_float=_WrittenFloat)
        except ValueError:
            return text
        return _from_json(data)
    except RecursionError:
        raise ValueError("the value given to `ringcast state find` is nested too deeply") from None


def _from_json(data: object) -> object:
    """Convert arrays to tuples, and objects to the types that their `_TAGS` name."""
    if isinstance(data, list):
        return tuple(map(_from_json, cast("list[object]", data)))
    if not isinstance(data, dict):
        return data
    match list(cast("dict[str, object]", data).items()):
        case [(tag, content)] if tag in _TAGS:
            return _TAGS[tag](content)
        case _:
            raise ValueError(
                "in a value given to `ringcast state find`, "
                f"a JSON object must have exactly one of the keys {', '.join(_TAGS)}, which names the value's type"
            )


def _candidates(part: object, examples: list[object]) -> list[object]:
    """Return the values that a part may stand for, the most likely first. There is at least one."""
    if any(_has_type_of(part, example) for example in examples):
        return [part]
    converted: list[object] = []
    for example in examples:
        with contextlib.suppress(ValueError, ArithmeticError):  # `Decimal` raises the latter.
            converted += _convert(part, example)
    without_nan = [value for value in converted if value == value]
    return without_nan or [part]


def _has_type_of(part: object, example: object) -> bool:
    """Return whether a part needs no conversion. A tuple may need one for its elements."""
    if isinstance(part, int | float) and type(example) in (int, float):
        return True
    return type(part) is type(example) and type(part) is not tuple


def _convert(part: object, example: object) -> list[object]:
    """Return the values of the example's type that a part may stand for."""
    if isinstance(example, Enum):
        return _convert_to_enum(part, example)
    if isinstance(part, tuple) and isinstance(example, tuple):
        return [_convert_tuple(cast("_Parts", part), cast("_Parts", example))]
    if isinstance(part, str):
        return _convert_text(part, example)
    if isinstance(part, _WrittenFloat):
        return _convert_text(part.text, example)
    if isinstance(part, int | float):
        return _convert_text(json.dumps(part), example)
    return []


def _convert_to_enum(part: object, example: Enum) -> list[object]:
    """Read a member's name, or the names of flags as in ``READ|WRITE``, or else a member's value."""
    members: Any = type(example).__members__
    names = str(part).split("|")
    if not all(name in members for name in names):
        return _candidates(part, [example.value])
    combined = members[names[0]]
    for name in names[1:]:
        combined |= members[name]
    return [combined]


def _convert_tuple(elements: _Parts, example: _Parts) -> _Parts:
    converted: list[object] = []
    for position, element in enumerate(elements):
        examples = [example[position]] if position < len(example) else []
        converted.append(_candidates(element, examples)[0])
    return tuple(converted)


def _convert_text(text: str, example: object) -> list[object]:
    match example:
        case str():
            return [text]
        case bytes() if _HEXADECIMAL.fullmatch(text):  # Bytes are printed as hexadecimal or as UTF-8.
            return [bytes.fromhex(text), text.encode()]
        case bytes():
            return [text.encode()]
        case date() | time():
            return [type(example).fromisoformat(text)]
        case timedelta():
            return [parse_duration(text)]
        case UUID():
            return [UUID(text)]
        case float():
            return [float(text)]
        case int() | Decimal():
            return [Decimal(text)]
        case _:
            return []
