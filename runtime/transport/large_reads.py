"""Zero-copy reads of large messages on connections without TLS.

A transport normally allocates a bytes object for each read and copies into it. While pieces arrive, `LargeReads`
replaces the transport's protocol and reads into a reusable buffer. The pieces stay there until they are joined.

The buffer is memory-mapped, so only written pages use memory and a size that a peer merely announces costs nothing. An
idle connection has no buffer.
"""

import asyncio
from typing import Protocol, cast

from ringcast.system.files import private_memory

from .large_messages import JOINED

ROOM = 64 * 1024
"""Minimum free bytes offered to a read."""
BUFFER_BYTES = JOINED + ROOM
"""Size of a read buffer. The largest part that is joined at its end fits in."""
SPARE = 4
"""Number of unused buffers kept for reuse."""

_spare: list[memoryview] = []


class Consumer(Protocol):
    """The `asyncio.Protocol` that `LargeReads` temporarily replaces and reads for."""

    transport: asyncio.Transport | None

    @property
    def is_mid_message(self) -> bool:
        """Whether a batch or a large message has been received only in part."""
        ...

    def detach_from_buffer(self) -> None:
        """Copy partly received messages out of the read buffer."""

    def data_received(self, data: memoryview) -> None:
        """Consume a view of the read buffer."""

    def eof_received(self) -> bool | None:
        """See `asyncio.Protocol`."""

    def connection_lost(self, exc: Exception | None) -> None:
        """See `asyncio.Protocol`."""

    def pause_writing(self) -> None:
        """See `asyncio.Protocol`."""

    def resume_writing(self) -> None:
        """See `asyncio.Protocol`."""


class LargeReads(asyncio.BufferedProtocol):
    """The protocol between a transport and its connection while large messages arrive."""

    def __init__(self, connection: Consumer, transport: asyncio.Transport) -> None:
        """Stay inactive until `begin` is called."""
        self._connection = connection
        self._transport = transport
        self._buffer: memoryview | None = None
        self._filled = 0
        self._is_reading = False

    def begin(self) -> None:
        """Take over reading until data arrives that is not part of a large message."""
        if not self._is_reading:
            self._is_reading = True
            self._hand_over(self)

    def _hand_over(self, protocol: asyncio.BaseProtocol) -> None:
        self._transport.set_protocol(protocol)
        self._transport.pause_reading()  # uvloop checks the protocol's type only when it starts reading
        self._transport.resume_reading()

    def get_buffer(self, sizehint: int) -> memoryview:
        """Return the free part of the read buffer."""
        buffer = self._buffer
        if buffer is None:
            buffer = self._buffer = _acquire_buffer()
        elif len(buffer) - self._filled < ROOM:
            self._connection.detach_from_buffer()
            self._filled = 0
        return buffer[self._filled :]

    def buffer_updated(self, nbytes: int) -> None:
        """Pass the new bytes to the connection, and release the buffer between messages."""
        buffer = self._buffer
        start = self._filled
        assert buffer is not None
        self._filled += nbytes
        connection = self._connection
        was_mid_message = connection.is_mid_message
        connection.data_received(buffer[start : self._filled])
        if connection.is_mid_message:
            return
        self._buffer = None
        self._filled = 0
        if len(_spare) < SPARE:
            _spare.append(buffer)
        if not was_mid_message and nbytes < ROOM and connection.transport is not None:
            self._is_reading = False
            self._hand_over(cast("asyncio.Protocol", connection))

    def eof_received(self) -> bool | None:
        """Forward to the connection."""
        return self._connection.eof_received()

    def connection_lost(self, exc: Exception | None) -> None:
        """Drop the buffer and forward to the connection."""
        self._buffer = None
        self._connection.connection_lost(exc)

    def pause_writing(self) -> None:
        """Forward to the connection."""
        self._connection.pause_writing()

    def resume_writing(self) -> None:
        """Forward to the connection."""
        self._connection.resume_writing()


def _acquire_buffer() -> memoryview:
    try:
        return _spare.pop()
    except IndexError:
        return memoryview(private_memory(BUFFER_BYTES))
