"""Connections to Redis that can be opened while the application's default executor is full.

The driver takes a connection class, but no resolver. These classes hand it a socket that is already connected.
"""

import asyncio
import socket
from typing import Any, cast

from redis.asyncio import Connection, SSLConnection

from ringcast.system import host_names


def with_own_resolver(connection_class: type) -> type:
    """Return the class to use in place of the one that the driver has chosen for an address."""
    if connection_class is SSLConnection:
        return _ResolvingTlsConnection
    if connection_class is Connection:
        return _ResolvingConnection
    return connection_class  # a Unix socket has no host


class _ResolvingConnection(Connection):
    _prepared_socket: socket.socket | None = None
    """The connected socket, until the driver has taken it."""

    async def _connect(self) -> None:
        if host_names.needs_default_executor(self.host):
            async with asyncio.timeout(self.socket_connect_timeout):
                self._prepared_socket = await host_names.connect_socket(self.host, self.port)
        try:
            await cast("Any", super())._connect()  # untyped
        finally:
            if self._prepared_socket is not None:  # the driver has failed first, for example to load a certificate
                self._prepared_socket.close()
                self._prepared_socket = None

    def _connection_arguments(self) -> dict[str, Any]:
        """Return the arguments of `asyncio.open_connection`."""
        arguments: dict[str, Any] = dict(cast("Any", super())._connection_arguments())
        if self._prepared_socket is not None:
            arguments.update(host=None, port=None, sock=self._prepared_socket)
            self._prepared_socket = None
            if arguments.get("ssl"):
                arguments.setdefault("server_hostname", self.host)
        return arguments


class _ResolvingTlsConnection(_ResolvingConnection, SSLConnection):
    pass
