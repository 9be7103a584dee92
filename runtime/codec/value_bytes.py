"""Reads and edits an encoded ``[schema, content, key]`` without decoding its content; see `rows.value_format`.

A dict's value has no part for the name of its class. Instead the first field is written twice, at first with the class
name as its value: ``{"cents": "Deposit", "cents": 5}``. When that is read into a dict, the second entry replaces the
first, so `migrate` sees no additional field.

A `TypeStamp` has no part either, so a value decodes alike with and without one:

* In a map, the first field is written once more, with the stamp as its value. A class name comes before that.
* In the extension of a record, the stamp is a fourth part, behind the extras.
* Any other content has no room. Its schema is then written as a float, whose fraction is the stamp's digest.

A schema may instead be *marked*: written as a signed integer, which msgpack otherwise never does. That counts as a
stamp without entries. Checkpoints have marks of two lengths, and 0.12 has written a short one in place of a digest.
"""

import functools
import struct
from typing import Any, cast

import msgpack

from .extensions import Code

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

# msgpack's type markers. A "fix" type has its value or length in the marker itself, and that is below its limit.
_FIXINT_LIMIT = 0x80
_FIXMAP = 0x80
_FIXMAP_LIMIT = 16
_FIXSTR = 0xA0
_FIXSTR_LIMIT = 32
_MAP_16 = 0xDE
_MAP_16_MAX = 0xFFFF
_STR_8 = 0xD9
_BIN_16 = 0xC5
_INT_16 = 0xD1
_INT_32 = 0xD2
FLOAT_64 = 0xCB
_FIXARRAY = 0x90
_EMPTY_MAP = bytes([_FIXMAP])

_EXTENSION_LENGTH_BYTES = {0xC7: 1, 0xC8: 2, 0xC9: 4}
"""For each marker of an extension, the size of the length that follows it."""
_FIXEXT_LENGTHS = {0xD4: 1, 0xD5: 2, 0xD6: 4, 0xD7: 8, 0xD8: 16}

_RECORDS = frozenset({Code.DATACLASS, Code.NAMEDTUPLE, Code.MODEL, Code.STRUCT})
_STAMP_LENGTH_BYTES = 2

_DIGEST_LIMIT = 1 << 25
_DIGESTED_SCHEMA_LIMIT = 1 << 28
"""A float has 53 bits for a schema and a digest."""

_FLOAT = struct.Struct(">d")


def read_schema(packed: bytes) -> tuple[int, int]:
    """Return the schema of a value, and the offset of its content."""
    # Byte 0 is the header of the array. An integer takes up to 9 bytes.
    if packed[1] < _FIXINT_LIMIT:
        return packed[1], 2
    if packed[1] == _INT_16:
        return int.from_bytes(packed[2:4]), 4
    if packed[1] == FLOAT_64:
        return int(_FLOAT.unpack_from(packed, 2)[0]), 10
    unpacker = _msgpack.Unpacker()
    unpacker.feed(packed[1:10])
    schema = int(unpacker.unpack())
    return schema, 1 + unpacker.tell()


def with_class_name(packed: bytes, name: str) -> bytes:
    """Put a class name into a value that is stored by its fields. One without fields is returned unchanged."""
    return _with_first_field_repeated(packed, _packed_name(name)) or packed


def _with_first_field_repeated(packed: bytes, encoded: bytes) -> bytes | None:
    """Put an entry before the first of a map, with the same key. Return None unless a short string is such a key."""
    _, content_start = read_schema(packed)
    count, field_start = _read_map_header(packed, content_start)
    if not 0 < count < _MAP_16_MAX:
        return None
    field_end = _end_of_string(packed, field_start)
    if field_end is None:
        return None

    count += 1
    header = bytes([_FIXMAP + count]) if count < _FIXMAP_LIMIT else bytes([_MAP_16]) + count.to_bytes(2)
    first_field = packed[field_start:field_end]
    return b"".join((packed[:content_start], header, first_field, encoded, packed[field_start:]))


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


def with_stamp(packed: bytes, stamp: bytes) -> bytes | None:
    """Put a stamp into the content of a value. Return None if that has no room for one."""
    if len(stamp) >= 1 << 8 * _STAMP_LENGTH_BYTES:
        return None
    length = len(stamp).to_bytes(_STAMP_LENGTH_BYTES)
    _, content_start = read_schema(packed)
    record = _record_at(packed, content_start)
    if record is None:
        return _with_first_field_repeated(packed, bytes([_BIN_16]) + length + stamp)

    code, start, end = record
    extras = _EMPTY_MAP if packed[start] == _FIXARRAY + 2 else b""
    # The stamp ends in its length, so that it can be found without reading the record.
    parts = bytes([_FIXARRAY + 4]) + packed[start + 1 : end] + extras + _msgpack.packb(stamp + length)
    extension: bytes = _msgpack.packb(_msgpack.ExtType(code, parts))
    return packed[:content_start] + extension + packed[end:]


def start_with_digest(schema: int, digest: int) -> bytes:
    """Return the bytes before the content of a value that has a digest. A huge schema leaves no room for that."""
    number = schema + digest / _DIGEST_LIMIT if schema < _DIGESTED_SCHEMA_LIMIT else schema
    return cast("bytes", bytes([_FIXARRAY + 3]) + _msgpack.packb(number))


def digest_in(packed: bytes) -> int:
    """Return the digest in `start_with_digest`, or 0 if a value has none."""
    return int(_FLOAT.unpack_from(packed, 2)[0] % 1 * _DIGEST_LIMIT) if packed[1] == FLOAT_64 else 0


def with_mark(packed: bytes, *, is_long: bool) -> bytes:
    """Mark the schema of a value, which must be small."""
    schema, content_start = read_schema(packed)
    marker, length = (_INT_32, 4) if is_long else (_INT_16, 2)
    return b"".join((packed[:1], bytes([marker]), schema.to_bytes(length), packed[content_start:]))


def has_long_mark(packed: bytes) -> bool:
    """Return whether `with_mark` has given a value the long one."""
    return packed[1] == _INT_32


def stamp_in(packed: bytes) -> bytes | None:
    """Return the stamp that `with_stamp` or `with_mark` has given to a value, if any."""
    if packed[1] in (_INT_16, _INT_32):
        return b""
    _, content_start = read_schema(packed)
    count, field_start = _read_map_header(packed, content_start)
    if count:
        return _stamp_in_map(packed, field_start) if count > 1 else None
    record = _record_at(packed, content_start)
    if record is None:
        return None
    _, start, end = record
    if packed[start] != _FIXARRAY + 4:
        return None
    end -= _STAMP_LENGTH_BYTES
    return packed[end - int.from_bytes(packed[end : end + _STAMP_LENGTH_BYTES]) : end]


def _stamp_in_map(packed: bytes, field_start: int) -> bytes | None:
    offset = _end_of_string(packed, field_start)
    if offset is None:
        return None
    first_field = packed[field_start:offset]
    name_end = _end_of_string(packed, offset)
    if name_end is not None and packed.startswith(first_field, name_end):  # the name of the class
        offset = name_end + len(first_field)
    if packed[offset] != _BIN_16:
        return None
    start = offset + 1 + _STAMP_LENGTH_BYTES
    end = start + int.from_bytes(packed[offset + 1 : start])
    return packed[start:end] if packed.startswith(first_field, end) else None


def _record_at(packed: bytes, offset: int) -> tuple[int, int, int] | None:
    """Return the code of a record's extension and where its parts begin and end, or None for any other value."""
    marker = packed[offset]
    length_bytes = _EXTENSION_LENGTH_BYTES.get(marker, 0)
    code_at = offset + 1 + length_bytes
    length = _FIXEXT_LENGTHS.get(marker) or int.from_bytes(packed[offset + 1 : code_at])
    if not length or packed[code_at] not in _RECORDS:
        return None
    return packed[code_at], code_at + 1, code_at + 1 + length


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
