"""Compares a large value with its earlier encoding in slices, so that the event loop is not blocked.

Lists and dicts are encoded a few entries at a time. Any other value, such as a set or a nested record, is one piece.
The pieces are never stored, because a background task could change the value between two of them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from itertools import chain, islice
from typing import Any

from ringcast.errors import CodecError

SLICE_BYTES = 16 << 10
"""The bytes that are encoded in one loop iteration."""

_FIELDS_MAX, _FIELD_LEVELS = 32, 3
"""Containers this small and this near the top are taken entry by entry: like fields, those differ widely in size."""

_LEVELS_MAX = 8


async def encodes_to(value: object, encoded: bytes, pack: Callable[[object], bytes]) -> bool:
    """Return whether ``pack(value) == encoded``."""
    at = 0
    pause_at = SLICE_BYTES
    try:
        for piece in _pieces(value, pack, 0):
            if not encoded.startswith(piece, at):
                return False
            at += len(piece)
            if at >= pause_at:
                pause_at = at + SLICE_BYTES
                await asyncio.sleep(0)
    except (CodecError, RuntimeError):  # the latter if a dict changed meanwhile
        return False
    return at == len(encoded)


def _pieces(value: Any, pack: Callable[[object], bytes], level: int) -> Iterator[bytes]:
    """Yield the encoding of a value. The size of each run of entries determines the length of the next."""
    is_dict = value.__class__ is dict
    is_list = value.__class__ is list
    if not (is_dict or is_list) or level == _LEVELS_MAX:
        yield pack(value)
        return
    yield _header(len(value), is_dict=is_dict)
    parts: Iterator[object] = chain[object].from_iterable(value.items()) if is_dict else iter(value)
    are_fields = level < _FIELD_LEVELS and len(value) <= _FIELDS_MAX
    count = 1
    while run := list(islice(parts, 2 * count if is_dict else count)):
        size = 0
        if count == 1:
            for piece in chain.from_iterable(_pieces(part, pack, level + 1) for part in run):
                size += len(piece)
                yield piece
        else:
            yield (piece := pack(run)[len(_header(len(run), is_dict=False)) :])
            size = len(piece)
        if not are_fields:
            count = max(min(count * SLICE_BYTES // size, 4 * count), 1)


def _header(length: int, *, is_dict: bool) -> bytes:
    """Return the start of a msgpack map or array."""
    if length < 16:
        return bytes([(0x80 if is_dict else 0x90) | length])
    if length < 1 << 16:
        return (b"\xde" if is_dict else b"\xdc") + length.to_bytes(2, "big")
    return (b"\xdf" if is_dict else b"\xdd") + length.to_bytes(4, "big")
