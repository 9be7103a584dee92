"""The format of the small files in a data_dir: a 16-byte digest followed by one msgpack array."""

from collections.abc import Callable, Sequence
from hashlib import blake2b
from typing import cast

import msgpack

_DIGEST_BYTES = 16

_pack = cast("Callable[[object], bytes]", msgpack.packb)  # pyright: ignore[reportUnknownMemberType]
_unpack = cast("Callable[[bytes], object]", msgpack.unpackb)  # pyright: ignore[reportUnknownMemberType]


def pack_checked(fields: Sequence[object]) -> bytes:
    """Encode plain values, including their digest."""
    body = _pack(fields)
    return blake2b(body, digest_size=_DIGEST_BYTES).digest() + body


def unpack_checked(data: bytes, what: str) -> object:
    """Verify and decode a file's content. If it is corrupt, raise a `ValueError` that calls it `what`."""
    digest = data[:_DIGEST_BYTES]
    body = data[_DIGEST_BYTES:]
    if blake2b(body, digest_size=_DIGEST_BYTES).digest() != digest:
        raise ValueError(f"{what} is damaged")
    return _unpack(body)
