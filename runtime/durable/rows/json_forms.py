"""Converts values to what JSON can hold, in two forms. No I/O.

`plain` is the form that the commands have always printed, with enums by name. `as_pydantic` gives what pydantic would
write, also for values that are no models, and without importing it. Neither ever shows an object's address.
"""

from __future__ import annotations

import dataclasses
import enum
import functools
import json
import math
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, cast
from uuid import UUID

from ...codec.extensions import Code
from ...codec.records import content_of, derives
from ...codec.registered import registered
from .hex_serializers import Handler, serializer_with_fallback
from .marked_types import adapter_if_marked, marked_record

_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]+")
_REFUSED = re.compile("[\x00\ud800-\udfff]")
"""The characters that PostgreSQL's JSON cannot hold."""

_DIGITS_MAX = 4300
_TOO_LARGE = 10**_DIGITS_MAX
"""Python refuses to write an integer of this size as a text."""
_DIGITS_AS_ZEROS = bytes.maketrans(b"123456789", b"000000000")
_TOO_MANY_ZEROS = b"0" * (_DIGITS_MAX + 1)

_SEQUENCES = list, tuple, set, frozenset, deque
_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), check_circular=False).encode

_LENIENT_MAX = 256
_lenient_serializers: dict[int, tuple[object, Any]] = {}
"""Serializers by their id, each with its variant that refuses no bytes."""


def plain(value: object, of_bytes: Callable[[Any], str] = str) -> Any:
    """Convert a value for display as JSON: records become objects, and what JSON lacks becomes text."""
    cls = type(value)
    if isinstance(value, enum.Enum):
        return value.name
    if value is None or isinstance(value, str | int) or (isinstance(value, float) and math.isfinite(value)):
        return value
    if (record := content_of(cls)) is not None and record[0] in (Code.DATACLASS, Code.MODEL, Code.STRUCT):
        return plain(record[1](value), of_bytes)
    if isinstance(value, Mapping):
        fields = cast("Mapping[object, Any]", value)
        if "__dict__" in fields and "__pydantic_fields_set__" in fields:
            fields = fields["__dict__"] | (fields.get("__pydantic_extra__") or {})
        shown = {_text(key): plain(item, of_bytes) for key, item in fields.items()}
        return shown if len(shown) == len(fields) else plain(list(fields.items()), of_bytes)
    if isinstance(value, _SEQUENCES):
        return [plain(item, of_bytes) for item in cast("list[object]", value)]
    if isinstance(value, bytes | bytearray | memoryview):
        return of_bytes(bytes(cast("bytes", value)) if cls is memoryview else value)
    if derives(cls, "numpy", "ndarray"):
        return plain(cast("Any", value).tolist(), of_bytes)
    if (found := registered(cls)) is not None and cast("object", cls.__str__) is object.__str__:
        return plain(found.dump(value), of_bytes)
    return _text(value)


def as_pydantic(value: Any) -> Any:
    """Convert a value as pydantic's JSON mode does, but never to JSON that PostgreSQL refuses.

    So NaN, infinity and huge integers become None, and NUL and lone surrogates U+FFFD. Bytes that are no UTF-8, which
    pydantic refuses, become hexadecimal. A registered class counts as what its ``dump`` gives.

    Raises:
        Exception: Whatever a serializer of the application raises. The value is never written without it.
    """
    cls: Any = value.__class__
    if cls is str:
        return value if value.isascii() and "\x00" not in value else _REFUSED.sub("\ufffd", value)
    if cls is bool or value is None:
        return value
    if cls is int:
        return value if abs(value) < _TOO_LARGE else None
    if cls is float:
        return value if math.isfinite(value) else None
    if cls is list:
        return list(map(as_pydantic, value))
    if cls is dict:
        return {_name(key): as_pydantic(item) for key, item in value.items()}
    if (write := _AS_TEXT.get(cls)) is not None:
        return write(value)
    if (names := _fields_if_plain_dataclass(cls)) is not None and registered(cls) is None:  # spares a second walk
        return {name: as_pydantic(getattr(value, name, None)) for name in names}
    return as_pydantic(_simpler(value, cls))


def as_declared(value: object, declared: Any) -> object:
    """Hide and mask the parts of a value that its declared type marks, as ``list[Masked]`` does."""
    if (adapter := adapter_if_marked(declared)) is None:
        return value
    return _serialized(value, adapter.serializer, adapter.core_schema)


def json_text(value: object, declared: Any = None) -> str:
    """Return `as_pydantic` as one line of JSON, after `as_declared` if the value has a `declared` type."""
    return _encode(as_pydantic(value if declared is None else as_declared(value, declared)))


def json_bytes(value: object, declared: Any) -> bytes:
    """Return the same JSON as `json_text`, in UTF-8, and much faster for a model. Floats may be spelled differently."""
    value = as_declared(value, declared)
    if hasattr(value.__class__, "__pydantic_serializer__"):
        value = _simpler(value, value.__class__)
        if (encoded := _encode_if_clean(value)) is not None:
            return encoded
    return json_text(value).encode()


def _encode_if_clean(data: object) -> bytes | None:
    """Encode what a model's serializer has given. Return None if it may have a part that `as_pydantic` replaces.

    The serializer could write the text itself, but would then write the keys ``1`` and ``"1"`` of a dict as two.
    """
    try:
        encoded: bytes = sys.modules["pydantic_core"].to_json(data, inf_nan_mode="null")
    except (ValueError, TypeError):  # a lone surrogate, or a version of pydantic without that argument
        return None
    has_nul = b"\\u0000" in encoded
    may_have_huge_integer = len(encoded) > _DIGITS_MAX and _TOO_MANY_ZEROS in encoded.translate(_DIGITS_AS_ZEROS)
    return None if has_nul or may_have_huge_integer else encoded


def _simpler(value: Any, cls: type[Any]) -> object:
    """Take one step from any other value towards those that JSON has."""
    if isinstance(value, enum.Enum):
        return value.value
    if (serializer := getattr(cls, "__pydantic_serializer__", None)) is not None:
        # A secret or a URL has a serializer, but no schema.
        return _serialized(value, serializer, getattr(cls, "__pydantic_core_schema__", None))
    if (found := registered(cls)) is not None:
        return found.dump(value)
    if dataclasses.is_dataclass(cls):
        return _fields_of(value, [one.name for one in dataclasses.fields(cls)])
    if derives(cls, "msgspec", "Struct"):
        return _fields_of(value, cls.__struct_fields__)
    if derives(cls, "numpy", "ndarray") or derives(cls, "numpy", "generic"):
        return found_list if type(found_list := value.tolist()) is not cls else float(value)
    if isinstance(value, Mapping):
        return dict(cast("Mapping[object, object]", value))
    return list(cast("list[object]", value)) if isinstance(value, _SEQUENCES) else _scalar(value)


@functools.lru_cache(1024)
def _fields_if_plain_dataclass(cls: type[Any]) -> tuple[str, ...] | None:
    """Return the names of a dataclass's fields, or None for any other class, and for one that pydantic must write."""
    if not dataclasses.is_dataclass(cls) or issubclass(cls, enum.Enum) or hasattr(cls, "__pydantic_serializer__"):
        return None
    if marked_record(cls) is not None:
        return None
    return tuple(one.name for one in dataclasses.fields(cls))


def _fields_of(record: Any, names: Iterable[str]) -> object:
    """Return the fields of a plain dataclass or a Struct, of which pydantic has written those with marks."""
    fields = {name: getattr(record, name, None) for name in names}
    marked = marked_record(record.__class__)
    if marked is None:
        return fields

    adapter = marked.adapter
    if marked.written is None:
        return _serialized(record, adapter.serializer, adapter.core_schema)
    written: dict[str, Any] = {}
    if adapter is not None:
        given = record if marked.needs_record else {name: fields[name] for name in marked.written if name in fields}
        written = _serialized(given, adapter.serializer, adapter.core_schema, include=marked.written)
    left_out = (marked.excluded | marked.written).difference(written)
    return {name: value for name, value in fields.items() if name not in left_out} | written


def _serialized(value: object, serializer: Any, schema: Any, include: set[str] | None = None) -> Any:
    """Return what one of pydantic's serializers writes in JSON mode, given the core schema that it was made of."""
    options = {"mode": "json", "warnings": False, "fallback": as_pydantic, "include": include}
    try:
        return serializer.to_python(value, **options)
    except ValueError:  # such as bytes that are no UTF-8; a serializer that raises does so again below
        if schema is None:
            raise
        if id(serializer) not in _lenient_serializers:
            if len(_lenient_serializers) >= _LENIENT_MAX:
                _lenient_serializers.clear()
            lenient = serializer_with_fallback(schema, _write_leniently, _write_key_leniently)
            _lenient_serializers[id(serializer)] = serializer, lenient
        return _lenient_serializers[id(serializer)][1].to_python(value, **options)


def _write_leniently(value: Any, handler: Handler) -> object:
    """Write a value with pydantic's `handler`, and in parts if that refuses it. Only those parts are written here."""
    try:
        return as_pydantic(handler(value))
    except sys.modules["pydantic_core"].PydanticSerializationUnexpectedValue:  # it is another member of a union
        raise
    except ValueError:
        if isinstance(value, dict):
            items = cast("dict[object, object]", value).items()
            return {_name(key): _write_leniently(item, handler) for key, item in items}
        if isinstance(value, _SEQUENCES):
            return [_write_leniently(item, handler) for item in cast("list[object]", value)]
        return as_pydantic(value)


def _write_key_leniently(key: Any, handler: Handler) -> object:
    """Like `_write_leniently` for the key of a dict, which cannot be a list or an object, as a tuple would be."""
    written = _write_leniently(key, handler)
    return _name(key) if written.__class__ in (list, dict) else written


def _scalar(value: object) -> object:
    match value:
        case str():
            return str.__str__(value)
        case int() | float():
            return int(value) if isinstance(value, int) else float(value)
        case date() | time():
            return _iso_format(value)
        case timedelta():
            return _duration(value)
        case bytes() | bytearray() | memoryview():
            data = bytes(cast("bytes", value))
            return text if (text := data.decode(errors="ignore")).encode() == data else data.hex()
        case complex():
            return str(value).strip("()")
        case _:
            return cast("Any", value).pattern if isinstance(value, re.Pattern) else _text(value)


def _iso_format(moment: date | time) -> str:
    text = moment.isoformat()
    return text.removesuffix("+00:00") + "Z" if text.endswith("+00:00") else text


_AS_TEXT: dict[type, Callable[[Any], str]] = {UUID: str, Decimal: str, datetime: _iso_format, date: _iso_format}
"""A shortcut for the commonest classes, which gives what `_simpler` would after all its tests."""


def _name(key: object) -> str:
    """Return the name of a dict's key in a JSON object."""
    if type(key) is str and key.isidentifier():  # as the name of a field, which has no character to replace
        return key
    match found := as_pydantic(key):
        case str():
            return found
        case list():
            return ",".join(map(_name, cast("list[object]", found)))
        case None:
            return str(key) if isinstance(key, float) else "None"
        case _:
            return _encode(found)


def _duration(span: timedelta) -> str:
    """Write a duration as in ISO 8601, with years of 365 days."""
    size = abs(span)
    (years, days) = divmod(size.days, 365)
    (minutes, whole) = divmod(size.seconds, 60)
    seconds = f"{whole}.{size.microseconds:06}".rstrip("0").rstrip(".")
    long = "".join(f"{count}{unit}" for count, unit in zip((years, days), "YD", strict=True) if count)
    short = "".join(f"{count}{unit}" for count, unit in zip(divmod(minutes, 60), "HM", strict=True) if count)
    short += f"{seconds}S" if seconds != "0" or not size else ""
    return f"{'-' * (span.days < 0)}P{long}{'T' * bool(short)}{short}"


def _text(value: object) -> str:
    text = str(value)
    return text if isinstance(value, str | bytes) else _ADDRESS.sub("", text)
