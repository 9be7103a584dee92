"""Out-of-band buffers that consist of several segments of memory.

Pickle protocol 5 writes each large buffer of an array or table as it is, between the pieces of the pickle. The sender
keeps these segments apart and announces them as one buffer. Nothing is copied, and the receiver gets an ordinary
pickle, which release 0.1.0 can load too.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence

Buffer = bytes | bytearray | memoryview


class _First(bytes):
    """The first segment of a buffer, which says how many more follow it."""

    following: int


def as_one_buffer(segments: Sequence[bytes | memoryview]) -> list[memoryview]:
    """Return views of `segments` that `lengths_of` and `joined` treat as one buffer."""
    first = _First(segments[0])
    first.following = len(segments) - 1
    return [memoryview(first), *(memoryview(segment) for segment in segments[1:])]


def lengths_of(parts: Sequence[memoryview]) -> list[int]:
    """Return the length in bytes of each buffer, as the receiver is to see it."""
    return [sum(map(len, segments)) for segments in _grouped(parts)]


def joined(parts: Sequence[Buffer]) -> list[Buffer]:
    """Return the buffers as a receiver would get them. Only those of several segments are copied."""
    return [segments[0] if len(segments) == 1 else b"".join(segments) for segments in _grouped(parts)]


def _grouped(parts: Sequence[Buffer]) -> Iterator[list[Buffer]]:
    remaining = iter(parts)
    for part in remaining:
        owner = part.obj if isinstance(part, memoryview) else None
        yield [part, *itertools.islice(remaining, owner.following)] if isinstance(owner, _First) else [part]
