"""The digest of a step's function and arguments, by which a step is recognised under another name.

The same call must have the same digest in every process, or a renamed step could act twice. Different calls may share
one, which at worst blocks a run. So whatever might vary is left out, and so is whatever would take time:

* A function counts by its name, without its module. All lambdas have the same name.
* All arguments that cannot be stored count as equal. So do those of a type that is not known here, such as arrays.
* Of a large or deeply nested argument, only the size and a sample count.

Digests are stored, so a change here lets the steps of waiting runs go unrecognised.
"""

from __future__ import annotations

import dataclasses
import datetime
import enum
import marshal
import zlib
from collections import deque
from collections.abc import Callable, Collection, Iterable, Sequence
from decimal import Decimal
from functools import lru_cache, partial
from itertools import repeat
from pathlib import PurePath
from typing import Any, cast
from uuid import UUID

from ringcast.interpreter.code_objects import positional_parameters

from .....actors.job_target import JobTarget
from .....actors.ref import ActorRef
from ....codec.registered import registered
from .targets import StepTarget

_BUDGET = 8
"""What one argument may spend on looking inside containers. Each takes 1, and shares the rest among its values."""

_VALUES_MAX = 32
"""The most values of one container that are looked at."""

_SHORT_TEXT = 128
"""The characters that count as one value."""

_MARSHAL_VERSION = 2
"""The last format whose bytes depend only on the values, and not on which objects are shared or interned."""

_UNKNOWN = ...
_WHOLE = frozenset({int, bool, type(None)})
_TEXT = frozenset({str})
_SINGLE = _WHOLE | {str, float}
_KNOWN_BY_TEXT = (ActorRef, UUID, Decimal, datetime.date, datetime.time, datetime.timedelta, PurePath, range, complex)


def digest_of_call(target: StepTarget) -> int:
    """Return a number from 1 to 2**32 - 1 for what a step calls."""
    parts: list[Any] = [_name_of(target)]
    call: Any = target.call
    if isinstance(target.call, partial):
        for argument in _as_positional(call) if call.keywords else call.args:
            cls = argument.__class__
            if cls in _WHOLE or (cls is str and len(argument) <= _SHORT_TEXT):
                parts.append(argument)
                continue
            try:
                parts.append(_sampler_for(cls)(argument, _BUDGET))
            except Exception:  # Some part of it has an unknown type, or cannot be read.
                parts.append(_UNKNOWN)
    return zlib.crc32(marshal.dumps(parts, _MARSHAL_VERSION)) or 1


def _name_of(target: StepTarget) -> str:
    function = target.function
    if target.handler is not None:
        return f"{target.ref!r}.{target.handler.name}"
    if isinstance(function, JobTarget):
        return str(cast("Any", function).name)
    # The actor's class may be renamed.
    name = getattr(function, "__name__" if target.is_own_method else "__qualname__", None)
    if not isinstance(name, str):
        name = type(function).__qualname__
    if "<" not in name:
        return name
    # So may the function around a nested one. A lambda's name also has its comprehension, in some versions of Python.
    return "<lambda>" if name.endswith("<lambda>") else name.rpartition("<locals>.")[2]


def _as_positional(call: partial[Any]) -> list[Any]:
    """Return the arguments of a call in the order of the parameters, however each of them is passed."""
    parameters = positional_parameters(call.func)
    keywords = call.keywords
    names = [name for name in parameters if name in keywords]
    names += sorted(keywords.keys() - parameters)
    return [*call.args, *map(keywords.__getitem__, names)]


def _samples(values: Iterable[Any], budget: int) -> list[object]:
    """Return plain data for each value, which has `budget` for itself. Raise `TypeError` for an unknown type."""
    samples: list[object] = []
    for value in values:
        cls = value.__class__
        is_whole = len(value) <= _SHORT_TEXT if cls is str else cls in _WHOLE
        samples.append(value if is_whole else _sampler_for(cls)(value, budget))
    return samples


def _sample_of_text(text: Any, budget: int) -> object:
    size = len(text)
    if size > _SHORT_TEXT * max(budget, 1):
        text = text[:32] + text[:: size // 8] + text[-32:]
    return size, zlib.crc32(text.encode("utf-8", "surrogatepass") if isinstance(text, str) else text)


def _sample_of_float(number: float, budget: int) -> object:
    return int(number) if number.is_integer() else float(number)


def _sample_of_items(items: Sequence[Any], budget: int) -> object:
    size = len(items)
    if budget < 1 or not size:
        return size, None
    has_single_values = items[0].__class__ in _SINGLE
    if size <= (_VALUES_MAX if has_single_values else budget):
        return size, _samples(items, (budget - 1) // size)
    # A long sequence is alike throughout. A second item is worth its time only if it is a single value.
    return size, _samples((items[0], items[-1]) if has_single_values else (items[0],), budget // 2)


def _sample_of_entries(entries: dict[Any, Any], budget: int) -> object:
    size = len(entries)
    if budget < 1 or not 0 < size <= _VALUES_MAX:  # A sample must not depend on their order, and sorting takes time.
        return [size]
    if _TEXT.issuperset(map(type, entries)):
        keys = key_samples = sorted(entries)
    else:
        keys = _sorted(entries)
        key_samples = _samples(keys, 0)
    return key_samples, _samples(map(entries.__getitem__, keys), (budget - 1) // size)


def _sample_of_set(items: Collection[Any], budget: int) -> object:
    return _sample_of_items(_sorted(items), budget) if len(items) <= _VALUES_MAX else [len(items)]


def _sample_of_record(names: list[str], record: object, budget: int) -> object:
    if budget < 1 or not names:
        return []
    return _samples(map(getattr, repeat(record), names), (budget - 1) // len(names))


def _sample_of_model(names: list[str], model: object, budget: int) -> object:
    if budget < 1 or not names:
        return []
    # Reading a deprecated field of a pydantic model as an attribute would warn.
    return _samples(map(model.__dict__.get, names), (budget - 1) // len(names))


def _sorted(keys: Collection[Any]) -> list[Any]:
    if _TEXT.issuperset(map(type, keys)):
        return sorted(keys)
    return sorted(keys, key=lambda key: ascii(_samples((key,), _BUDGET)))


@lru_cache(256)
def _sampler_for(cls: type[Any]) -> Callable[[Any, int], object]:
    """Return the function that samples the instances of a class, or raise `TypeError`."""
    if issubclass(cls, enum.Enum):
        return lambda member, budget: _samples((member.value,), budget)[0]
    if (registration := registered(cls)) is not None:
        return lambda value, budget: _samples((registration.dump(value),), budget)[0]
    # A deployment may reorder the fields of a record.
    if hasattr(cls, "__struct_fields__"):
        return partial(_sample_of_record, sorted(cls.__struct_fields__[:_VALUES_MAX]))
    if hasattr(cls, "__dataclass_fields__"):
        return partial(_sample_of_record, sorted(field.name for field in dataclasses.fields(cls)[:_VALUES_MAX]))
    if hasattr(cls, "__pydantic_fields__"):
        return partial(_sample_of_model, sorted(list(cls.__pydantic_fields__)[:_VALUES_MAX]))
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
