"""Asyncio streams over a `Tunnel`, for connections where speed does not matter.

Both functions return after the TLS handshake; the caller then checks the identity with `Trust.peer`. The caller also
sets the timeout. Cancellation closes the connection.

All received data stays readable after the connection ends. Further reads return EOF if the peer sent ``close_notify``.
Otherwise they raise `ConnectionResetError`, because data may be missing.
"""

import asyncio
import socket
import ssl
from typing import cast

from ringcast.system import host_names

from .tunnel import Tunnel


class _Reader(asyncio.StreamReader):
    """A stream reader that returns all buffered data before it reports a connection reset."""

    def __init__(self) -> None:
        super().__init__()
        self._cut: ConnectionResetError | None = None

    def set_exception(self, exc: Exception) -> None:
        if isinstance(exc, ConnectionResetError):
            self._cut = exc
            self.feed_eof()
        else:
            super().set_exception(exc)

    async def read(self, n: int = -1) -> bytes:
        data = await super().read(n)
        if not data and n and self._cut is not None:
            raise self._cut
        return data

    async def readexactly(self, n: int) -> bytes:
        try:
            return await super().readexactly(n)
        except asyncio.IncompleteReadError:
            if self._cut is not None:
                raise self._cut from None
            raise


class _StreamProtocol(asyncio.StreamReaderProtocol):
    """A stream protocol with a future that resolves when the tunnel is open."""

    def __init__(self, reader: _Reader) -> None:
        super().__init__(reader)
        self.reader = reader
        self.opened: asyncio.Future[asyncio.WriteTransport] = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        super().connection_made(transport)
        if not self.opened.done():
            self.opened.set_result(cast("asyncio.WriteTransport", transport))  # uvloop's is no subclass of it

    def connection_lost(self, exc: Exception | None) -> None:
        super().connection_lost(exc)
        if not self.opened.done():
            self.opened.set_exception(
                exc
                or ConnectionAbortedError(
                    "the connection to the peer was closed at once, before its handshake had finished; "
                    "check that a ringcast node is running at that address"
                )
            )
            self.opened.exception()  # mark as retrieved: the waiter may have been cancelled

    async def streams(self, raw: asyncio.Transport) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        """Return the streams once the tunnel is open; close everything if it does not open."""
        try:
            transport = await self.opened
        except BaseException as error:
            if not isinstance(error, OSError):  # after an OSError the tunnel is still sending its alert
                raw.abort()
            raise
        return self.reader, asyncio.StreamWriter(transport, self, self.reader, asyncio.get_running_loop())


async def dialled(
    host: str, port: int, context: ssl.SSLContext | None, prologue: bytes
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Open a connection and return its streams.

    Args:
        host: A host name or IP address.
        port: The peer's port.
        context: From `Trust.dialling`; None for plaintext.
        prologue: Bytes to send in plaintext before the handshake.

    Raises:
        OSError: If the connection or the handshake fails; see `explained`.
    """
    inside = _StreamProtocol(_Reader())
    protocol = inside if context is None else Tunnel(context, inside, prologue=prologue)
    raw, _ = await host_names.create_connection(lambda: protocol, host, port)
    reader, writer = await inside.streams(raw)
    if context is None:
        writer.write(prologue)
    return reader, writer


async def accepted(
    connection: socket.socket, context: ssl.SSLContext | None
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    """Return the streams of an accepted connection.

    Args:
        connection: A non-blocking socket. It is closed with the streams, or on failure.
        context: From `Trust.serving`; None for plaintext.

    Raises:
        OSError: If the handshake fails; see `explained`.
    """
    inside = _StreamProtocol(_Reader())
    protocol = inside if context is None else Tunnel(context, inside, is_server=True)
    try:
        raw, _ = await asyncio.get_running_loop().connect_accepted_socket(lambda: protocol, connection)
    except BaseException:
        connection.close()
        raise
    return await inside.streams(raw)
