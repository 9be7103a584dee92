"""`Tunnel`: a TLS layer between a socket transport and an application protocol.

The event loops' built-in TLS has three drawbacks:

* A refused handshake closes without sending the alert, so a TLS 1.3 client sees only a closed connection.
* Behaviour and limits differ between loops.
* A plaintext prologue costs an extra packet and a delay.

A tunnel is a protocol to the socket and a transport to the inner protocol. The inner protocol receives
`connection_made` and data only after the handshake. If the handshake fails, the tunnel sends the alert and shuts down
writing. It then discards input until the peer closes, for at most `LINGER` seconds. Closing immediately would reset the
connection and lose the alert.

When the peer sends ``close_notify``, the tunnel replies, discards later data, and reports a clean close. EOF without
``close_notify`` means that data may be missing, so the inner protocol gets a `ConnectionResetError`.

The caller enforces all other timeouts by aborting the socket transport.

Rejected: choosing the channel by ALPN alone, without a preamble. That puts every handshake on the membership thread.

References:
    RFC 8446, "TLS 1.3", section 6.1: closure alerts.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Iterable
from typing import Any, cast

from ringcast.interpreter.standard_library import inner_tls_object

LINGER = 1.0
"""Seconds that the peer has to read a handshake alert, or to read pending data after sending ``close_notify``."""

STALLED = 10.0
"""Seconds without write progress before a closing connection is aborted: the peer may never read again."""

CUT = "the connection ended without a TLS shutdown: the peer was killed, or the network cut the connection"
"""The error message for EOF without ``close_notify``."""

_IN_CLEAR = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST")
_TLS_ONLY = bytes.fromhex("15030300020228")
"""A ``handshake_failure`` alert, so that a node with tls=False learns why it was refused.

OpenSSL sends no alert to a plaintext peer.
"""

_RECORD = 16 * 1024
"""Maximum payload of a TLS record, in bytes."""
_PORTION = 128 * 1024
"""Bytes to encrypt per socket write, so that the peer can decrypt while this side encrypts more."""


class Tunnel(asyncio.Protocol, asyncio.Transport):
    """One end of a TLS connection.

    Attributes:
        has_begun: Whether this end has computed an answer to the peer's first handshake message.
    """

    def __init__(
        self, context: ssl.SSLContext, inside: asyncio.Protocol, *, is_server: bool = False, prologue: bytes = b""
    ) -> None:
        """Set up the TLS state. The handshake starts in `connection_made`.

        Args:
            context: From `Trust.serving` or `Trust.dialling`.
            inside: The inner protocol. If the handshake fails, it gets only `connection_lost` with the error.
            is_server: Whether the peer opened the connection.
            prologue: Bytes to send in plaintext before the handshake.
        """
        super().__init__()
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_side=is_server)
        self._cipher = inner_tls_object(self._tls)
        """The C object to which `SSLObject.read` and `write` only delegate."""
        self.has_begun = False
        self._inside = inside
        self._prologue = prologue
        self._raw: asyncio.Transport | None = None
        self._is_open = False
        self._is_closing = False
        self._has_ended = False
        self._got_close_notify = False
        """Whether the peer has sent ``close_notify``."""
        self._was_cut = False
        """Whether EOF arrived without ``close_notify``."""
        self._linger: asyncio.TimerHandle | None = None

    # ---- protocol interface, called by the socket transport ----------------------------------------

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Begin the handshake."""
        self._raw = cast(asyncio.Transport, transport)
        if self._prologue:
            self._raw.write(self._prologue)
        self._advance_handshake()

    def data_received(self, data: bytes) -> None:
        """Continue the handshake, or decrypt the data for the inner protocol."""
        if self._is_open:
            self._incoming.write(data)
            self._read()
        elif not self._is_closing:  # discard input while closing, or the buffer could grow without bound
            self._incoming.write(data)
            if self._advance_handshake():
                self._read()

    def eof_received(self) -> None:
        """Record whether the EOF was unexpected. The socket transport then closes itself."""
        self._was_cut = self._is_open and not self._is_closing

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify the inner protocol, at most once, that the connection has ended."""
        self._raw = None
        if self._linger is not None:
            self._linger.cancel()
        if self._got_close_notify:
            exc = None  # our close_notify causes a harmless reset if the peer has already closed
        elif exc is None and not self._is_open:
            exc = ConnectionAbortedError(
                "the TLS handshake was broken off: is it another program, or a node with tls=False?"
            )
        elif exc is None and self._was_cut:
            exc = ConnectionResetError(CUT)
        self._end(exc)

    def pause_writing(self) -> None:
        """Tell the inner protocol to pause writing."""
        if self._is_open:
            self._inside.pause_writing()

    def resume_writing(self) -> None:
        """Tell the inner protocol to resume writing."""
        if self._is_open:
            self._inside.resume_writing()

    def _advance_handshake(self) -> bool:
        """Advance the handshake; return whether it is complete and the tunnel is still open."""
        return self._apply_handshake(self._compute_handshake())

    def _compute_handshake(self) -> ssl.SSLError | None:
        """Process the handshake's input, and return why it is not complete. Does no I/O, so any thread may call it."""
        had_input = self._incoming.pending
        try:
            self._tls.do_handshake()
        except ssl.SSLError as error:
            self.has_begun |= bool(had_input and self._outgoing.pending)
            return error.with_traceback(None)
        return None

    def _apply_handshake(self, error: ssl.SSLError | None) -> bool:
        """Act on the result of `_compute_handshake`; return whether the tunnel is open."""
        if isinstance(error, ssl.SSLWantReadError):
            self._flush()
            return False
        if error is not None:
            self._refuse(error)
            return False
        self._flush()
        self._is_open = True
        self._inside.connection_made(self)
        return not self.is_closing()

    def _read(self) -> None:
        """Decrypt and deliver all complete records, with a fast path for a single record."""
        try:
            record = self._cipher.read(_RECORD)
        except ssl.SSLError as error:
            self._decrypt_all([], error)
            return
        if not record or self._incoming.pending:
            self._decrypt_all([record] if record else [])
            return
        if self._outgoing.pending:
            self._flush()
        self._inside.data_received(record)

    def _decrypt_all(self, records: list[bytes], end: ssl.SSLError | None = None) -> None:
        """Decrypt the remaining records, deliver them together, then handle any error or ``close_notify``."""
        is_over = not records
        try:
            while not is_over and self._incoming.pending:
                record = self._cipher.read(_RECORD)
                if record:
                    records.append(record)
                else:  # close_notify: further reads would neither consume input nor raise
                    is_over = True
        except ssl.SSLError as error:
            end = error.with_traceback(None)  # or a cycle with this frame would keep the records until a collection
        if self._outgoing.pending:
            self._flush()
        if records:
            self._inside.data_received(records[0] if len(records) == 1 else b"".join(records))
        if isinstance(end, ssl.SSLWantReadError):
            return  # incomplete record
        if end is not None and not isinstance(end, ssl.SSLZeroReturnError):
            self._refuse(end)
        elif is_over or end is not None:
            self._on_close_notify()

    def _on_close_notify(self) -> None:
        """Reply to the peer's ``close_notify``, and close."""
        self._got_close_notify = True
        self._incoming.read()
        if not self._is_closing:
            self._inside.eof_received()
            self.close()
        self._is_open = False
        if self._raw is not None and self._raw.get_write_buffer_size():
            if self._linger is not None:
                self._linger.cancel()
            self._linger = asyncio.get_running_loop().call_later(LINGER, self._raw.abort)

    def _refuse(self, error: ssl.SSLError) -> None:
        """Send the TLS alert and fail the connection."""
        self._flush()
        raw = self._raw
        if raw is not None:
            if error.reason in _IN_CLEAR:
                raw.write(_TLS_ONLY)
            if raw.can_write_eof():
                with contextlib.suppress(OSError):  # the other end has gone already
                    raw.write_eof()
            self._linger = asyncio.get_running_loop().call_later(LINGER, raw.abort)
        self._end(error)

    def _flush(self) -> None:
        if self._raw is not None and self._outgoing.pending:
            self._raw.write(self._outgoing.read())

    def _end(self, error: Exception | None) -> None:
        self._is_open = False
        self._is_closing = True
        if not self._has_ended:
            self._has_ended = True
            self._inside.connection_lost(error)

    # ---- transport interface, called by the inner protocol -----------------------------------------

    def write(self, data: bytes | bytearray | memoryview[Any]) -> None:
        """Encrypt and send the data, in its own TLS records."""
        if self._raw is not None and not self._is_closing:
            sent = self._cipher.write(data)
            if sent < len(data):
                self._seal_all(memoryview(data)[sent:])
            self._raw.write(self._outgoing.read())

    def writelines(self, list_of_data: Iterable[bytes | bytearray | memoryview[Any]]) -> None:
        """Encrypt and send the buffers, with one socket write per `_PORTION` bytes."""
        if self._raw is not None and not self._is_closing:
            for data in list_of_data:
                for start in range(0, len(data), _PORTION):
                    self._seal_all(data if len(data) <= _PORTION else memoryview(data)[start : start + _PORTION])
                    if self._outgoing.pending >= _PORTION:
                        self._raw.write(self._outgoing.read())
            self._flush()

    def _seal_all(self, data: bytes | bytearray | memoryview[Any]) -> None:
        sent = self._cipher.write(data)
        while sent < len(data):
            sent += self._cipher.write(memoryview(data)[sent:])

    def close(self) -> None:
        """Send ``close_notify``, and close once the buffered data is sent."""
        if self._raw is None or self._is_closing:
            return
        self._is_closing = True
        if self._is_open:
            with contextlib.suppress(ssl.SSLError):  # do not wait for the peer's close_notify
                self._tls.unwrap()
            self._flush()
        self._raw.close()
        self._abort_if_stalled()

    def _abort_if_stalled(self, unsent: int = 0) -> None:
        """Abort if the write buffer still holds `unsent` bytes; otherwise check again later until it is empty."""
        left = self.get_write_buffer_size()
        if left and left == unsent:
            self.abort()
        elif left and not self._got_close_notify:
            self._linger = asyncio.get_running_loop().call_later(STALLED, self._abort_if_stalled, left)

    def abort(self) -> None:
        """Close immediately, discarding buffered data."""
        self._is_closing = True
        if self._raw is not None:
            self._raw.abort()

    def is_closing(self) -> bool:
        """Return whether the tunnel is closing or closed."""
        return self._is_closing

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        """Return ``ssl_object``, or delegate to the socket transport."""
        if name == "ssl_object":
            return self._tls
        return default if self._raw is None else self._raw.get_extra_info(name, default)

    def pause_reading(self) -> None:
        """Pause reading from the socket."""
        if self._raw is not None:
            self._raw.pause_reading()

    def resume_reading(self) -> None:
        """Resume reading from the socket."""
        if self._raw is not None:
            self._raw.resume_reading()

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        """Set the high and low water marks for writing, in encrypted bytes."""
        if self._raw is not None:
            self._raw.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        """Return how many bytes wait for the socket."""
        return 0 if self._raw is None else self._raw.get_write_buffer_size()
