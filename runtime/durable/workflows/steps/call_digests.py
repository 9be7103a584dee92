"""The digest of a step's function and arguments, by which a step is recognised under another name.

The same call must have the same digest in every process, or a renamed step could act twice. Different calls may share
one, which at worst blocks a run. So whatever might vary is left out, and so is whatever would take time:

* A function counts by its name, without its module. All lambdas have the same name.
* All arguments that cannot be stored count as equal. So do those of a type that is not known here, such as arrays.
* Of a large argument, only the size and a sample count.

Digests are stored, so a change here lets the steps of waiting runs go unrecognised.
"""

from __future__ import annotations

import datetime
import enum
import zlib
from collections import deque
from collections.abc import Callable, Collection, Sequence
from decimal import Decimal
from functools import lru_cache, partial
from pathlib import PurePath
from typing import Any, cast
from uuid import UUID

from .....actors.job_target import JobTarget
from .....actors.ref import ActorRef
from ....codec.registered import registered
from .targets import StepTarget

_VALUES_MAX = 8
"""About how many of the values in one argument are looked at."""

_SHORT_TEXT = 128
"""The characters that count as one value."""

_TEXT = frozenset({str})
_NUMBERS = frozenset({int})
_SORTED_MAX = 32
"""A dict or a set with more entries counts by its size alone, because a sample must not depend on their order."""

_KNOWN_BY_TEXT = (ActorRef, UUID, Decimal, datetime.date, datetime.time, datetime.timedelta, PurePath, range, complex)


def digest_of_call(target: StepTarget) -> int:
    """Return a number from 1 to 2**32 - 1 for what a step calls."""
    text = _name_of(target)
    call = target.call
    if isinstance(call, partial):
        arguments = call.args
        if call.keywords:
            arguments += tuple(call.keywords[name] for name in sorted(call.keywords))
        for argument in arguments:
            try:
                text += f" {_sample(argument, _VALUES_MAX)!a}"
            except Exception:  # Some part of it has an unknown type, or cannot be read.
                text += " ?"
    return zlib.crc32(text.encode("utf-8", "surrogatepass")) or 1


def _name_of(target: StepTarget) -> str:
    function = target.function
    if target.handler is not None:
        return f"{target.ref!r}.{target.handler.name}"
    if isinstance(function, JobTarget):
        return str(cast("Any", function).name)
    # The actor's class may be renamed, and so may the function around a nested one.
    name = getattr(function, "__name__" if target.is_own_method else "__qualname__", None)
    return (name if isinstance(name, str) else type(function).__qualname__).rpartition("<locals>.")[2]


def _sample(value: Any, budget: int) -> object:
    """Return plain data for a value, from about `budget` of the values in it. Raise `TypeError` for an unknown type."""
    cls = value.__class__
    if cls is int or (cls is str and len(value) <= _SHORT_TEXT) or value is None or cls is bool:
        return value
    return _sampler_for(cls)(value, budget)


def _samples(values: Sequence[Any], budget: int) -> list[object]:
    if _NUMBERS.issuperset(map(type, values)):
        return list(values)
    share = (budget - 1) // len(values)
    # This repeats the usual cases of `_sample`, to save most of its calls.
    return [
        one if one.__class__ is int or (one.__class__ is str and len(one) <= _SHORT_TEXT) else _sample(one, share)
        for one in values
    ]


def _sample_of_text(text: Any, budget: int) -> object:
    size = len(text)
    if size > _SHORT_TEXT * max(budget, 1):
        text = text[:32] + text[:: size // 8] + text[-32:]
    return size, zlib.crc32(text.encode("utf-8", "surrogatepass") if isinstance(text, str) else text)


def _sample_of_float(number: float, budget: int) -> object:
    return int(number) if number.is_integer() else number


def _sample_of_items(items: Sequence[Any], budget: int) -> object:
    size = len(items)
    if budget < 1:
        return [size]
    if size <= budget:
        return size, _samples(items, budget)
    first = items[0]
    # A long sequence is alike throughout. A second item is worth its time only if it is a single value.
    return size, _sample(first, budget // 2), _sample(items[-1], 0) if isinstance(first, int | float | str) else None


def _sample_of_entries(entries: dict[Any, Any], budget: int) -> object:
    size = len(entries)
    if not 0 < size <= _SORTED_MAX or budget < 1:
        return [size]
    keys = _sorted(entries)[:budget]
    return size, _sample(keys[0], 0), _samples(list(map(entries.__getitem__, keys)), budget)


def _sample_of_set(items: Collection[Any], budget: int) -> object:
    return _sample_of_items(_sorted(items), budget) if len(items) <= _SORTED_MAX else [len(items)]


def _sample_of_record(fields: tuple[str, ...], record: object, budget: int) -> object:
    # Reading a deprecated field of a pydantic model as an attribute would warn.
    stored: dict[str, object] = getattr(record, "__dict__", {})
    names = fields[: max(budget, 0)]
    return _samples([stored[name] if name in stored else getattr(record, name, None) for name in names], budget)


def _sorted(keys: Collection[Any]) -> list[Any]:
    if _TEXT.issuperset(map(type, keys)):
        return sorted(keys)
    return sorted(keys, key=lambda key: ascii(_sample(key, _VALUES_MAX)))


@lru_cache(256)
def _sampler_for(cls: type[Any]) -> Callable[[Any, int], object]:
    """Return the function that samples the instances of a class, or raise `TypeError`."""
    if issubclass(cls, enum.Enum):
        return lambda member, budget: _sample(member.value, budget)
    if (registration := registered(cls)) is not None:
        return lambda value, budget: _sample(registration.dump(value), budget)
    for attribute in ("__dataclass_fields__", "__pydantic_fields__", "__struct_fields__"):
        if hasattr(cls, attribute):
            return partial(_sample_of_record, tuple(getattr(cls, attribute)))
    for bases, sampler in _SAMPLERS:
        if issubclass(cls, bases):
            return sampler
    raise TypeError(f"a {cls.__qualname__} has no sample")


_SAMPLERS: list[tuple[tuple[type, ...], Callable[[Any, int], object]]] = [
    ((str, bytes, bytearray), _sample_of_text),
    ((float,), _sample_of_float),
    ((list, tuple, deque), _sample_of_items),
    ((dict,), _sample_of_entries),
    ((set, frozenset), _sample_of_set),
    (_KNOWN_BY_TEXT, lambda value, _: str(value)),
]
