"""Validation of untrusted msgpack data before it is decoded.

msgpack's decoder allocates a list of the length in an array's header before it has read any element, and a thousand
nested headers take only three kilobytes. The decoder can also skip over data without building objects, at about a
nanosecond per byte. Skipping fails if the data is shorter than its headers declare. Data that passes has at least one
byte per declared element, so decoding it allocates at most `EXPANSION` times its size. The payloads of extension types
are opaque to this check: their decoders must validate them in turn.

Skipping can also check the depth. The decoder's stack holds `LEVELS` levels, so a value wrapped in n extra arrays
passes only if its own depth is at most ``LEVELS - n``.
"""

from typing import Any, Final, cast

import msgpack

_msgpack = cast("Any", msgpack)  # msgpack has no type annotations

EXPANSION: Final = 96
"""Maximum bytes of memory per byte of msgpack. For example, a one-entry dict takes 233 bytes for 3.

Extension types stay below this too (a set of five numbers takes 728 bytes for 9); a test measures them all.
"""

SMALL: Final = 1024
"""Size in bytes up to which data needs no validation, if the decoder also limits array lengths to this number.

At the deepest nesting, such data briefly allocates 3 MiB, and less than 64 KiB for any one array.
"""

SHORT: Final = 128
"""Array length limit under which data of any size needs no validation.

At the deepest nesting (`LEVELS`), such arrays briefly allocate 1 MiB.
"""


def _passes(data: bytes) -> bool:
    unpacker = _msgpack.Unpacker(max_buffer_size=len(data))
    unpacker.feed(data)
    try:
        unpacker.skip()
    except ValueError:
        return False
    return True


LEVELS: Final = next(levels for levels in range(2000, 0, -1) if _passes(b"\x91" * levels + b"\0"))
"""Maximum nesting depth of lists and dicts that msgpack can decode."""


def check_msgpack(data: bytes | memoryview, depth: int = LEVELS) -> int:
    """Check that msgpack data is complete and not nested too deeply, without decoding it.

    Args:
        data: A sequence of encoded values.
        depth: Maximum nesting depth, 0 to `LEVELS`. An extension counts as a scalar.

    Returns:
        The number of values.

    Raises:
        ValueError: If the data is not msgpack, or a value is truncated or deeper than `depth`.
    """
    unpacker = _msgpack.Unpacker(max_buffer_size=len(data) + LEVELS)
    unpacker.feed(data)
    values = 0
    try:
        while unpacker.tell() < len(data):
            unpacker.skip()
            values += 1
    except _msgpack.OutOfData:
        raise ValueError("the received or stored data is malformed: the data ends in the middle of a value") from None
    except ValueError as error:
        raise ValueError(f"the received or stored data is not valid msgpack: {error!r}") from None
    if depth < LEVELS and is_too_deep(data, depth):
        raise ValueError(
            f"the received or stored data holds lists and dicts more than {depth} levels deep; use a flatter value"
        )
    return values


_NO_CONTAINERS: Final = bytes(first for first in range(256) if not (0x80 <= first <= 0x9F or 0xDC <= first <= 0xDF))
"""The bytes with which no list or dict begins."""


def most_levels(data: bytes) -> int:
    """Return an upper bound on the depth of any data. For a short record, this is much quicker than the checks."""
    return len(data.translate(None, _NO_CONTAINERS))


def is_too_deep(data: bytes | memoryview, depth: int) -> bool:
    """Return whether data that has passed `check_msgpack` is deeper than `depth`, which is less than `LEVELS`."""
    unpacker = _msgpack.Unpacker(max_buffer_size=len(data) + LEVELS + 5)
    # The innermost wrapping array declares the maximum length, so that it contains all the values.
    unpacker.feed(b"\x91" * (LEVELS - depth - 1) + b"\xdd\xff\xff\xff\xff")
    unpacker.feed(data)
    try:
        unpacker.skip()
    except _msgpack.StackError:
        return True
    except _msgpack.OutOfData:
        pass
    return False
