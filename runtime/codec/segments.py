"""Out-of-band buffers, as they are sent and received."""

from __future__ import annotations

from collections.abc import Sequence

Buffer = bytes | bytearray | memoryview


def lengths_of(parts: Sequence[memoryview]) -> list[int]:
    """Return the length in bytes of each buffer."""
    return [len(part) for part in parts]
