"""Compares a large value with its earlier encoding in slices, so that the event loop is not blocked.

Lists and dicts are encoded a few entries at a time. Any other value, such as a set or a nested record, is one piece.
The pieces are never stored, because a background task could change the value between two of them.
"""

import asyncio
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Any

from ringcast.errors import CodecError

SLICE_BYTES = 16 << 10
"""The bytes that are encoded in one loop iteration."""

_FIELDS_MAX = 32
_FIELD_LEVELS = 3
"""Containers this small and this near the top are taken entry by entry: like fields, those differ widely in size."""

_LEVELS_MAX = 8
"""A container at this depth is encoded in one piece."""

_GROWTH_MAX = 4
"""A batch has at most this many times the entries of the one before it."""


async def encodes_to(value: object, encoded: bytes, pack: Callable[[object], bytes]) -> bool:
    """Return whether ``pack(value) == encoded``."""
    offset = 0
    pause_at = SLICE_BYTES
    try:
        for piece in _pieces(value, pack, 0):
            if not encoded.startswith(piece, offset):
                return False
            offset += len(piece)
            if offset >= pause_at:
                pause_at = offset + SLICE_BYTES
                await asyncio.sleep(0)
    except CodecError, RuntimeError:  # A dict that is resized during a pause raises `RuntimeError`.
        return False
    return offset == len(encoded)


def _pieces(value: Any, pack: Callable[[object], bytes], level: int) -> Iterator[bytes]:
    """Yield the encoding of a value, in pieces of up to about `SLICE_BYTES`."""
    is_dict = value.__class__ is dict
    is_list = value.__class__ is list
    if not (is_dict or is_list) or level == _LEVELS_MAX:
        yield pack(value)
        return
    yield _header(len(value), is_dict=is_dict)

    # After its header, a map is encoded like an array of alternating keys and values.
    parts: Iterator[object] = chain[object].from_iterable(value.items()) if is_dict else iter(value)
    parts_per_entry = 2 if is_dict else 1
    are_fields = level < _FIELD_LEVELS and len(value) <= _FIELDS_MAX
    batch_entries = 1
    while batch := list(islice(parts, batch_entries * parts_per_entry)):
        if batch_entries == 1:  # This entry may be large, so it is split further.
            batch_bytes = 0
            for part in batch:
                for piece in _pieces(part, pack, level + 1):
                    batch_bytes += len(piece)
                    yield piece
        else:
            header_bytes = len(_header(len(batch), is_dict=False))
            piece = pack(batch)[header_bytes:]
            batch_bytes = len(piece)
            yield piece

        if not are_fields:  # The next entries are probably about as large as these.
            entries_per_slice = batch_entries * SLICE_BYTES // batch_bytes
            batch_entries = max(min(entries_per_slice, _GROWTH_MAX * batch_entries), 1)


def _header(length: int, *, is_dict: bool) -> bytes:
    """Return the start of a msgpack map or array."""
    if length < 16:
        return bytes([(0x80 if is_dict else 0x90) | length])
    if length < 1 << 16:
        return (b"\xde" if is_dict else b"\xdc") + length.to_bytes(2, "big")
    return (b"\xdf" if is_dict else b"\xdd") + length.to_bytes(4, "big")
