"""In-memory connections, and the handshakes that precede a fuzz target's input."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from typing import Any

import msgpack

from ringcast.runtime.transport.frames import DEFINE, HEAD

_msgpack: Any = msgpack  # it has no types

ECHO = "tests.faults.fuzz.targets:Echo"


class Wire(asyncio.Transport):
    """A transport that discards all writes."""

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Discard the data."""

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview[Any]]) -> None:
        """Discard the data."""

    def close(self) -> None:
        """Do nothing: the caller ends the connection."""

    def abort(self) -> None:
        """Do nothing."""

    def get_write_buffer_size(self) -> int:
        """Report an empty buffer."""
        return 0


def defined() -> bytes:
    """Return the batch that defines message 1 as `Echo.say`."""
    frame: bytes = _msgpack.packb([DEFINE, 1, ECHO, "say", False, None])
    return HEAD.pack(len(frame)) + frame
