"""Converts values to what JSON can hold, in two forms. No I/O.

`plain` is the form that the commands print, with enums by name. `as_pydantic` gives what pydantic would
write, also for values that are not models, and without importing it. Neither ever shows an object's address.
"""

import dataclasses
import enum
import functools
import json
import math
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from datetime import date, datetime
from decimal import Decimal
from typing import Any, NamedTuple, cast
from uuid import UUID

from ...codec.extensions import Code
from ...codec.records import content_of, derives
from ...codec.registered import registered
from .hex_serializers import Handler, hex_serializer
from .json_scalars import iso_format, json_scalar, text_of
from .marked_types import adapter_if_marked, marked_record

_UNSTORABLE = re.compile("[\x00\ud800-\udfff]")
"""The characters that PostgreSQL's JSON cannot hold."""

_DIGITS_MAX = 4300
_TOO_LARGE = 10**_DIGITS_MAX
"""Python refuses to write an integer of this size as a string."""

# To find such an integer in encoded JSON, all digits are turned into zeros, and the zeros are searched for.
_DIGITS_AS_ZEROS = bytes.maketrans(b"123456789", b"000000000")
_TOO_MANY_ZEROS = b"0" * (_DIGITS_MAX + 1)

_PLAIN = frozenset({str, int, float, bool, type(None)})
_SEQUENCES = list, tuple, set, frozenset, deque
_encode = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), check_circular=False).encode

_AS_TEXT: dict[type, Callable[[Any], str]] = {UUID: str, Decimal: str, datetime: iso_format, date: iso_format}
"""A shortcut for the most common classes, which gives what `_simplify` would after all its tests."""


class _SerializerPair(NamedTuple):
    original: object
    """The original serializer, kept alive so that no other one gets its id."""
    with_hex: Any


_HEX_SERIALIZERS_MAX = 1024
_hex_serializers: dict[int, _SerializerPair] = {}
"""A cache, by the id of the original serializer."""


def plain(value: object, format_bytes: Callable[[Any], str] = str) -> Any:
    """Convert a value for display as JSON: records become objects, and types that JSON lacks become strings."""
    if isinstance(value, enum.Enum):
        return value.name
    if value is None or isinstance(value, str | int):
        return value
    if isinstance(value, float) and math.isfinite(value):
        return value

    cls: type = type(value)
    record = content_of(cls)
    if record is not None:
        code, get_content = record
        if code in (Code.DATACLASS, Code.MODEL, Code.STRUCT):
            return plain(get_content(value), format_bytes)
    if isinstance(value, Mapping):
        fields = cast("Mapping[object, Any]", value)
        if "__dict__" in fields and "__pydantic_fields_set__" in fields:  # A model's content is its pickle state.
            fields = fields["__dict__"] | (fields.get("__pydantic_extra__") or {})
        converted = {text_of(key): plain(item, format_bytes) for key, item in fields.items()}
        if len(converted) != len(fields):  # Keys such as 1 and "1" have collided, so show a list of pairs.
            return plain(list(fields.items()), format_bytes)
        return converted
    if isinstance(value, _SEQUENCES):
        return [plain(item, format_bytes) for item in cast("list[object]", value)]
    if isinstance(value, bytes | bytearray):
        return format_bytes(value)
    if isinstance(value, memoryview):
        return format_bytes(value.tobytes())
    if derives(cls, "numpy", "ndarray") or derives(cls, "torch", "Tensor"):
        return plain(cast("Any", value).tolist(), format_bytes)

    registration = registered(cls)
    has_own_str = cast("object", cls.__str__) is not object.__str__
    if registration is not None and not has_own_str:
        return plain(registration.dump(value), format_bytes)
    return text_of(value)


def as_pydantic(value: Any) -> Any:
    """Convert a value as pydantic's JSON mode does, but never to JSON that PostgreSQL rejects.

    So NaN, infinity and huge integers become None, and NUL and lone surrogates U+FFFD. Bytes become hexadecimal. A
    registered class counts as what its ``dump`` gives.

    Raises:
        Exception: Whatever a serializer of the application raises. The value is never written without it.
    """
    cls: Any = value.__class__
    if cls is str:
        return value if value.isascii() and "\x00" not in value else _UNSTORABLE.sub("\ufffd", value)
    if cls is bool or value is None:
        return value
    if cls is int:
        return value if abs(value) < _TOO_LARGE else None
    if cls is float:
        return value if math.isfinite(value) else None
    if cls is list:
        return list(map(as_pydantic, value))
    if cls is dict:
        return {_json_key(key): as_pydantic(item) for key, item in value.items()}

    to_text = _AS_TEXT.get(cls)
    if to_text is not None:
        return to_text(value)
    names = _fields_if_plain_dataclass(cls)
    if names is not None and registered(cls) is None:  # `_simplify` would need a second pass over the fields.
        return {name: as_pydantic(getattr(value, name, None)) for name in names}
    return as_pydantic(_simplify(value, cls))


def as_declared(value: object, declared: Any) -> object:
    """Hide and mask the parts of a value that its declared type marks, as ``list[Masked]`` does."""
    adapter = adapter_if_marked(declared)
    if adapter is None:
        return value
    return _run_serializer(value, adapter.serializer, adapter.core_schema)


def json_text(value: object, declared: Any = None) -> str:
    """Return `as_pydantic` as one line of JSON, after `as_declared` if the value has a `declared` type."""
    if declared is not None:
        value = as_declared(value, declared)
    return _encode(as_pydantic(value))


def json_bytes(value: object, declared: Any) -> bytes:
    """Return the same JSON as `json_text`, in UTF-8, and much faster for a model. Floats may be spelled differently."""
    value = as_declared(value, declared)
    if hasattr(value.__class__, "__pydantic_serializer__"):
        value = _simplify(value, value.__class__)
        encoded = _encode_if_clean(value)
        if encoded is not None:
            return encoded
    return json_text(value).encode()


def _encode_if_clean(data: object) -> bytes | None:
    """Encode what a model's serializer has given. Return None if it may have a part that `as_pydantic` replaces.

    The serializer could write the text itself, but would then write the keys ``1`` and ``"1"`` of a dict as two.
    """
    try:
        encoded: bytes = sys.modules["pydantic_core"].to_json(data, inf_nan_mode="null")
    except ValueError, TypeError:  # a lone surrogate, or a version of pydantic without that argument
        return None
    has_nul = b"\\u0000" in encoded
    may_have_huge_integer = len(encoded) > _DIGITS_MAX and _TOO_MANY_ZEROS in encoded.translate(_DIGITS_AS_ZEROS)
    return None if has_nul or may_have_huge_integer else encoded


def _simplify(value: Any, cls: type[Any]) -> object:
    """Convert the outermost level of a value whose type JSON lacks. `as_pydantic` then converts the result."""
    if isinstance(value, enum.Enum):
        return value.value
    serializer = getattr(cls, "__pydantic_serializer__", None)
    if serializer is not None:
        # A secret or a URL has a serializer, but no schema.
        return _run_serializer(value, serializer, getattr(cls, "__pydantic_core_schema__", None))
    registration = registered(cls)
    if registration is not None:
        return registration.dump(value)
    if dataclasses.is_dataclass(cls):
        return _fields_of(value, [field.name for field in dataclasses.fields(cls)])
    if derives(cls, "msgspec", "Struct"):
        return _fields_of(value, cls.__struct_fields__)
    if derives(cls, "numpy", "ndarray") or derives(cls, "numpy", "generic") or derives(cls, "torch", "Tensor"):
        native = value.tolist()
        return float(value) if type(native) is cls else native  # A ``longdouble`` returns itself.
    if isinstance(value, Mapping):
        return dict(cast("Mapping[object, object]", value))
    if isinstance(value, _SEQUENCES):
        return list(cast("list[object]", value))
    return json_scalar(value)


@functools.lru_cache(1024)
def _fields_if_plain_dataclass(cls: type[Any]) -> tuple[str, ...] | None:
    """Return the names of a dataclass's fields, or None for any other class, and for one that pydantic must write."""
    if not dataclasses.is_dataclass(cls) or issubclass(cls, enum.Enum) or hasattr(cls, "__pydantic_serializer__"):
        return None
    if marked_record(cls) is not None:
        return None
    return tuple(field.name for field in dataclasses.fields(cls))


def _fields_of(record: Any, names: Iterable[str]) -> object:
    """Return the fields of a plain dataclass or a Struct, of which pydantic has written those with marks."""
    fields = {name: getattr(record, name, None) for name in names}
    marked = marked_record(record.__class__)
    if marked is None:
        return fields

    adapter = marked.adapter
    if marked.written is None:
        return _run_serializer(record, adapter.serializer, adapter.core_schema)
    written: dict[str, Any] = {}
    if adapter is not None:
        given = record if marked.needs_record else {name: fields[name] for name in marked.written if name in fields}
        written = _run_serializer(given, adapter.serializer, adapter.core_schema, include=marked.written)
    # A field that pydantic was asked for and has not written is excluded too.
    left_out = (marked.excluded | marked.written).difference(written)
    return {name: value for name, value in fields.items() if name not in left_out} | written


def _run_serializer(value: object, serializer: Any, schema: Any, include: set[str] | None = None) -> Any:
    """Return what one of pydantic's serializers writes in JSON mode, given the core schema that it was made of."""
    if schema is not None:
        serializer = _hex_variant(serializer, schema)
    return serializer.to_python(value, mode="json", warnings=False, fallback=as_pydantic, include=include)


def _hex_variant(serializer: object, schema: Any) -> Any:
    """Return the variant of a serializer that writes bytes as hexadecimal; see `hex_serializers`."""
    pair = _hex_serializers.get(id(serializer))
    if pair is None:
        if len(_hex_serializers) >= _HEX_SERIALIZERS_MAX:
            _hex_serializers.clear()
        pair = _SerializerPair(serializer, hex_serializer(schema, _write_undeclared, _write_key))
        _hex_serializers[id(serializer)] = pair
    return pair.with_hex


def _write_undeclared(value: Any, handler: Handler) -> object:
    """Write a value of no declared type. pydantic's `handler` would take the bytes in any model there for text."""
    cls = value.__class__
    if cls in _PLAIN or hasattr(cls, "__pydantic_serializer__") or hasattr(cls, "__dataclass_fields__"):
        return as_pydantic(value)
    if isinstance(value, dict):
        items = cast("dict[object, object]", value).items()
        return {_json_key(key): _write_undeclared(item, handler) for key, item in items}
    if isinstance(value, _SEQUENCES):
        return [_write_undeclared(item, handler) for item in cast("list[object]", value)]
    return as_pydantic(handler(value))


def _write_key(key: Any, handler: Handler) -> object:
    """Like `_write_undeclared` for the key of a dict, which cannot be a list or an object, as a tuple would be."""
    written = _write_undeclared(key, handler)
    return _json_key(key) if written is None or written.__class__ in (list, dict) else written


def _json_key(key: object) -> str:
    """Convert the key of a dict to a string, as a JSON object needs."""
    if type(key) is str and key.isidentifier():  # The usual case, which has no character to replace.
        return key
    converted = as_pydantic(key)
    match converted:
        case str():
            return converted
        case list():
            return ",".join(map(_json_key, cast("list[object]", converted)))
        case None:
            return str(key) if isinstance(key, float) else "None"  # NaN and infinity are valid as keys.
        case _:
            return _encode(converted)
