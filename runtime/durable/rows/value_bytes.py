"""Reads and edits an encoded ``[schema, content, key]`` without decoding its content; see `value_format`.

A dict's value has no part for the name of its class. Instead the first field is written twice, at first with the class
name as its value: ``{"cents": "Deposit", "cents": 5}``. When that is read into a dict, the second entry replaces the
first, so `migrate` sees no additional field.
"""

from __future__ import annotations

import functools
from typing import Any, cast

import msgpack

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

# msgpack's type markers. A "fix" type has its value or length in the marker itself, and that is below its limit.
_FIXINT_LIMIT = 0x80
_FIXMAP = 0x80
_FIXMAP_LIMIT = 16
_FIXSTR = 0xA0
_FIXSTR_LIMIT = 32
_MAP_16 = 0xDE
_STR_8 = 0xD9


def read_schema(packed: bytes) -> tuple[int, int]:
    """Return the schema of a value, and the offset of its content."""
    # Byte 0 is the header of the array. An integer takes up to 9 bytes.
    if packed[1] < _FIXINT_LIMIT:
        return packed[1], 2
    unpacker = _msgpack.Unpacker()
    unpacker.feed(packed[1:10])
    schema = int(unpacker.unpack())
    return schema, 1 + unpacker.tell()


def with_class_name(packed: bytes, name: str) -> bytes:
    """Put a class name into a value that is stored by its fields. One without fields is returned unchanged."""
    _, content_start = read_schema(packed)
    count, field_start = _read_map_header(packed, content_start)
    if not count:
        return packed
    field_end = _end_of_string(packed, field_start)
    if field_end is None:
        return packed

    count += 1
    header = bytes([_FIXMAP + count]) if count < _FIXMAP_LIMIT else bytes([_MAP_16]) + count.to_bytes(2)
    first_field = packed[field_start:field_end]
    return b"".join((packed[:content_start], header, first_field, _packed_name(name), packed[field_start:]))


def class_name_in(packed: bytes) -> str | None:
    """Return the name that `with_class_name` has put into a value, if any."""
    _, content_start = read_schema(packed)
    count, field_start = _read_map_header(packed, content_start)
    if count < 2:
        return None
    field_end = _end_of_string(packed, field_start)
    if field_end is None:
        return None
    name_end = _end_of_string(packed, field_end)
    if name_end is None:
        return None

    first_field = packed[field_start:field_end]
    if not packed.startswith(first_field, name_end):  # The field is not repeated, so the string is its real value.
        return None
    return cast("str", _msgpack.unpackb(packed[field_end:name_end]))


def _read_map_header(packed: bytes, offset: int) -> tuple[int, int]:
    """Return the number of a map's entries, and the offset of the first. Any other type has no entries."""
    marker = packed[offset]
    if marker == _MAP_16:
        return int.from_bytes(packed[offset + 1 : offset + 3]), offset + 3
    if _FIXMAP <= marker < _FIXMAP + _FIXMAP_LIMIT:
        return marker - _FIXMAP, offset + 1
    return 0, offset + 1


def _end_of_string(packed: bytes, offset: int) -> int | None:
    """Return the offset after a string of up to 255 bytes, or None if something else is at `offset`."""
    marker = packed[offset]
    if marker == _STR_8:
        return offset + 2 + packed[offset + 1]
    if _FIXSTR <= marker < _FIXSTR + _FIXSTR_LIMIT:
        return offset + 1 + marker - _FIXSTR
    return None


@functools.lru_cache(maxsize=1024)
def _packed_name(name: str) -> bytes:
    return cast("bytes", _msgpack.packb(name))
