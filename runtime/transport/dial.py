"""`dial`: the dialling side of a connection's handshake, for nodes and clients alike."""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Any

from ringcast.errors import HandshakeRefused, Unreachable
from ringcast.security.tunnel import Tunnel
from ringcast.system import host_names

from ...discovery.transport.address import split_address
from ...discovery.transport.preamble import preamble
from ...discovery.transport.sockets import fail_fast
from .connection import Connection
from .frames import framed


async def dial(
    address: str,
    channel: bytes,
    tls: ssl.SSLContext | None,
    make: Callable[..., Connection],
    *,
    introduce: Callable[[Connection], dict[str, Any]],
    attach: Callable[[Connection, dict[str, Any]], None],
    closed: Callable[[Connection, str], None],
    connected: Callable[[socket.socket], None] = fail_fast,
    sock: socket.socket | None = None,
) -> None:
    """Connect to a node and exchange hellos. The caller limits the time.

    Args:
        address: The node's ``host:port``.
        channel: Selects the service on the node's port.
        tls: The context to dial with; None for a plain connection.
        make: Creates the connection from its three callbacks: opened, hello received, closed.
        introduce: Checks the peer's certificate, and returns this side's hello.
        attach: Checks the peer's hello, and gives the connection to its link.
        closed: Called with the reason when the connection ends, also during the handshake.
        connected: Called when the TCP connection is made, and sets the socket's time limits. `Liveness` later relaxes
            them where a busy peer can be recognised.
        sock: A socket to use, which is connected to `address` and has sent the preamble.

    Raises:
        HandshakeRefused: If TLS fails, or `introduce` or `attach` raise it.
        Unreachable: If the connection ends during the handshake, or `attach` raises it.
        OSError: If the address cannot be reached.
    """
    loop = asyncio.get_running_loop()
    answer: asyncio.Future[None] = loop.create_future()
    opening = preamble(channel) if sock is None else b""

    def refuse(connection: Connection, error: Exception) -> None:
        if not answer.done():
            answer.set_exception(error)
        connection.close()

    def on_opened(connection: Connection) -> None:
        assert connection.transport is not None
        try:
            connection.transport.write((b"" if tls else opening) + framed(introduce(connection)))
        except HandshakeRefused as error:
            refuse(connection, error)

    def on_hello(connection: Connection, hello: dict[str, Any]) -> None:
        try:
            attach(connection, hello)
        except (HandshakeRefused, Unreachable) as error:
            refuse(connection, error)
        if not answer.done():
            answer.set_result(None)

    def on_closed(connection: Connection, why: str) -> None:
        if connection.link is None and not answer.done():
            error = (HandshakeRefused if isinstance(connection.error, ssl.SSLError) else Unreachable)(why)
            error.__cause__ = connection.error
            answer.set_exception(error)
        closed(connection, why)

    connection = make(on_opened, on_hello, on_closed)
    protocol = connection if tls is None else Tunnel(tls, connection, prologue=opening)
    raw: asyncio.Transport | None = None
    try:
        if sock is None:
            raw, _ = await host_names.create_connection(lambda: protocol, *split_address(address))
        else:
            raw, _ = await loop.connect_accepted_socket(lambda: protocol, sock)
        if (open_socket := raw.get_extra_info("socket")) is not None:  # None under uvloop if already closed
            connected(open_socket)
        await answer
    finally:
        if connection.link is None and raw is not None:
            raw.close()
        if not answer.cancel() and not answer.cancelled():  # avoids "exception was never retrieved"
            answer.exception()
