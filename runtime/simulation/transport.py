"""An asyncio transport for simulated TCP connections, modelled on asyncio's socket transport."""

import asyncio
from typing import TYPE_CHECKING, Any, cast

from .sockets import StreamSocket

if TYPE_CHECKING:
    from .loop import VirtualLoop

READ_BYTES = 256 * 1024
"""Bytes that are read at a time."""

HIGH_WATER = 64 * 1024
"""Buffered bytes above which the protocol pauses writing. Writing resumes at a quarter of this size."""


class Transport(asyncio.Transport):
    """Connects a simulated socket to an asyncio protocol."""

    def __init__(self, loop: VirtualLoop, sock: StreamSocket, protocol: asyncio.BaseProtocol) -> None:
        """Wrap a connected socket; `begin` starts reading."""
        super().__init__()
        assert sock.end is not None
        self._loop = loop
        self._sock = sock
        self._end = sock.end
        self._protocol = cast(asyncio.Protocol | asyncio.BufferedProtocol, protocol)
        self._unsent = bytearray()
        self._is_closing = False
        self._is_lost = False
        self._is_finished = False
        self._has_ended = False
        self._is_reading_paused = False
        self._is_writing_paused = False
        self._high = HIGH_WATER
        self._low = HIGH_WATER // 4
        self._names = {"peername": sock.end.remote, "sockname": sock.local, "socket": sock}
        self._end.on_room = self._on_room

    def __repr__(self) -> str:
        return f"<Transport {self._end.local} to {self._end.remote}>"

    def begin(self) -> None:
        """Start reading."""
        if not self._is_closing and not self._is_reading_paused:
            self._sock.watch(self._loop, self._on_readable, ())

    # ---- reading -----------------------------------------------------------------------------------

    def _on_readable(self) -> None:
        if self._is_lost or self._is_closing:
            return
        try:
            data = self._end.read(READ_BYTES)
        except BlockingIOError:
            return
        except OSError as error:
            self._break(error)
            return
        if data:
            self._pass_on(data)
        elif not self._has_ended:
            self._has_ended = True
            self._sock.unwatch()
            if not self._protocol.eof_received():
                self.close()

    def _pass_on(self, data: bytes) -> None:
        while data:
            protocol = self._protocol
            if not isinstance(protocol, asyncio.BufferedProtocol):
                protocol.data_received(data)
                return
            room = memoryview(protocol.get_buffer(len(data)))
            count = min(len(room), len(data))
            room[:count] = data[:count]
            protocol.buffer_updated(count)
            data = data[count:]

    def pause_reading(self) -> None:
        """Stop reading until `resume_reading`."""
        if not self._is_closing and not self._is_reading_paused:
            self._is_reading_paused = True
            self._sock.unwatch()

    def resume_reading(self) -> None:
        """Read again."""
        if not self._is_closing and self._is_reading_paused:
            self._is_reading_paused = False
            if not self._has_ended:
                self._sock.watch(self._loop, self._on_readable, ())

    def is_reading(self) -> bool:
        """Return whether the transport is reading."""
        return not self._is_closing and not self._is_reading_paused

    # ---- writing -----------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Send `data`, buffering the part that does not fit in the window."""
        if self._is_finished:
            raise RuntimeError("Cannot call write() after write_eof()")
        if not data or self._is_lost or (self._is_closing and not self._unsent):
            return
        on_write = self._loop.world.on_write
        if on_write is not None:
            on_write(self._loop, bytes(data))
        sent = 0
        if not self._unsent:
            try:
                sent = self._end.write(bytes(data), self._loop.lead)
            except OSError as error:
                self._break(error)
                return
            if sent == len(data):
                return
        self._unsent += memoryview(data)[sent:]
        if not self._is_writing_paused and len(self._unsent) > self._high:
            self._is_writing_paused = True
            self._protocol.pause_writing()

    def _on_room(self) -> None:
        if self._unsent or self._end.error is not None:
            self._loop.call_soon(self._send_rest)

    def _send_rest(self) -> None:
        if self._is_lost or not self._unsent:
            return
        try:
            sent = self._end.write(bytes(self._unsent), self._loop.lead)
        except OSError as error:
            self._break(error)
            return
        del self._unsent[:sent]
        if self._is_writing_paused and len(self._unsent) <= self._low:
            self._is_writing_paused = False
            self._protocol.resume_writing()
        if not self._unsent:
            if self._is_closing:
                self._lose(None)
            elif self._is_finished:
                self._end.finish(self._loop.lead)

    def can_write_eof(self) -> bool:
        """Return True: half-closing is supported."""
        return True

    def write_eof(self) -> None:
        """Send EOF after the buffered data."""
        if not self._is_closing and not self._is_finished:
            self._is_finished = True
            if not self._unsent:
                self._end.finish(self._loop.lead)

    def get_write_buffer_size(self) -> int:
        """Return how many bytes are unsent."""
        return len(self._unsent)

    def get_write_buffer_limits(self) -> tuple[int, int]:
        """Return the low and the high limit."""
        return self._low, self._high

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the high and low water marks of the write buffer."""
        if high is None:
            high = HIGH_WATER if low is None else 4 * low
        self._high = high
        self._low = high // 4 if low is None else low

    # ---- closing -----------------------------------------------------------------------------------

    def close(self) -> None:
        """Close, once everything was sent."""
        if not self._is_closing:
            self._is_closing = True
            self._sock.unwatch()
            if not self._unsent:
                self._lose(None)

    def abort(self) -> None:
        """Close at once."""
        self._break(None)

    def is_closing(self) -> bool:
        """Return whether the transport is closing or closed."""
        return self._is_closing

    def _break(self, error: OSError | None) -> None:
        self._is_closing = True
        self._sock.unwatch()
        self._unsent.clear()
        self._lose(error)

    def _lose(self, error: OSError | None) -> None:
        if not self._is_lost:
            self._is_lost = True
            self._loop.call_soon(self._lost, error)

    def _lost(self, error: OSError | None) -> None:
        try:
            self._protocol.connection_lost(error)
        finally:
            self._sock.close()

    # ---- accessors ---------------------------------------------------------------------------------

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return ``peername``, ``sockname`` or ``socket``."""
        return self._names.get(name, default)

    def set_protocol(self, protocol: asyncio.BaseProtocol) -> None:
        """Replace the protocol."""
        self._protocol = cast(asyncio.Protocol | asyncio.BufferedProtocol, protocol)

    def get_protocol(self) -> asyncio.BaseProtocol:
        """Return the current protocol."""
        return self._protocol
