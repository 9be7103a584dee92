"""Reading for a connection without TLS while large messages arrive.

A transport makes a bytes object of each read: a copy, and memory that is asked for and given back all the time. So
while pieces come, an `LargeReads` is the transport's protocol, and reads into a *basin*. What has come of a message stays
there until it is whole, and is joined from there.

A basin takes the memory that was written to, since it is mapped: nothing is spent on what a peer only claims. While
nothing is on its way a connection has none.
"""

from __future__ import annotations

import asyncio
import mmap
from typing import TYPE_CHECKING

from .large_messages import JOINED

if TYPE_CHECKING:
    from .connection import Connection

ROOM = 64 * 1024
"""Bytes that a read has room for, at least."""
BASIN = JOINED + ROOM
"""Bytes of a basin: a message with one part that is joined fits."""
SPARE = 4
"""Basins that are kept for who reads next."""

_spare: list[memoryview] = []


class LargeReads(asyncio.BufferedProtocol):
    """Stands between a transport and its connection while large messages arrive."""

    def __init__(self, connection: Connection, transport: asyncio.Transport) -> None:
        """Wait until it is wanted."""
        self._connection = connection
        self._transport = transport
        self._basin: memoryview | None = None
        self._filled = 0
        self._is_reading = False

    def begin(self) -> None:
        """Read from now on, until something comes that is no part of a large message."""
        if not self._is_reading:
            self._is_reading = True
            self._hand_over(self)

    def _hand_over(self, protocol: asyncio.BaseProtocol) -> None:
        self._transport.set_protocol(protocol)
        self._transport.pause_reading()  # uvloop looks at the kind of protocol when it begins to read
        self._transport.resume_reading()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return where there is room."""
        basin = self._basin
        if basin is None:
            basin = self._basin = _a_basin()
        elif len(basin) - self._filled < ROOM:
            self._connection.settle()
            self._filled = 0
        return basin[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        """Take in what was read."""
        basin, start = self._basin, self._filled
        assert basin is not None
        self._filled += nbytes
        connection = self._connection
        was_amid = connection.is_amid
        connection.data_received(basin[start : self._filled])
        if connection.is_amid:
            return
        self._basin, self._filled = None, 0
        if len(_spare) < SPARE:
            _spare.append(basin)
        if not was_amid and nbytes < ROOM and connection.transport is not None:
            self._is_reading = False
            self._hand_over(connection)

    def eof_received(self) -> bool | None:
        """Pass it on."""
        return self._connection.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        """Pass it on."""
        self._basin = None
        self._connection.connection_lost(exc)

    def pause_writing(self) -> None:
        """Pass it on."""
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        """Pass it on."""
        self._connection.resume_writing()


def _a_basin() -> memoryview:
    try:
        return _spare.pop()
    except IndexError:
        return memoryview(mmap.mmap(-1, BASIN, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS))
