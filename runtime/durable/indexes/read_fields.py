"""Finds the fields of a state that its index functions read, and cuts just these out of the encoded state.

An index function works on a decoded copy of what is saved. Most look like ``lambda state: state.customer``, and
decoding a long list of records for them would take longer than the rest of the save.

This is no guess. If a function does nothing with its parameter but read plain fields from it, it cannot tell the state
from any other object with those attributes. Every other function gets the whole state.
"""

import inspect
from collections.abc import Iterable
from types import MemberDescriptorType
from typing import Any, cast

import msgpack

from ringcast.interpreter.instructions import attributes_read_by

from ...codec.extensions import Code
from ...codec.pydantic_kind import is_plain_model
from ...codec.records import kind_of

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations


def fields_read_by(functions: Iterable[object], state_type: Any) -> frozenset[str] | None:
    """Return the fields that some functions read of a state, or None if one of them may need the state itself."""
    kind = kind_of(state_type)
    if kind is None or not (kind.code is Code.DATACLASS or is_plain_model(kind.cls)):
        return None
    if inspect.getattr_static(kind.cls, "__getattribute__") is not object.__getattribute__:
        return None
    fields: set[str] = set()
    for function in functions:
        attributes = attributes_read_by(function)
        if attributes is None:
            return None
        fields |= attributes
    are_plain = all(name in kind.names and not _has_descriptor(kind.cls, name) for name in fields)
    return frozenset(fields) if are_plain else None


def _has_descriptor(cls: type, name: str) -> bool:
    """Return whether reading a field may run code of its class."""
    member = inspect.getattr_static(cls, name, None)
    return hasattr(member, "__get__") and not isinstance(member, MemberDescriptorType)


def encoded_fields(payload: bytes, names: frozenset[str], *, is_model: bool) -> dict[str, bytes]:
    """Return the encodings of these fields, as far as the result of `RowFormat.pack` for a record has them."""
    reader = _msgpack.Unpacker(max_buffer_size=len(payload), read_size=len(payload))
    reader.feed(payload)
    reader.read_array_header()
    reader.skip()  # the format's version
    if is_model:  # its fields are one entry of its pickle state
        reader.read_map_header()
        while reader.unpack() != "__dict__":
            reader.skip()

    found: dict[str, bytes] = {}
    for _ in range(reader.read_map_header()):
        name = reader.unpack()
        start = reader.tell()
        reader.skip()
        if name in names:
            found[name] = payload[start : reader.tell()]
    return found
