"""Limits on connections that have sent the preamble but not yet a valid hello.

Each costs a TLS handshake, so the listener's limits (`discovery.transport.admission`) apply again: a total, a limit per
address, and half the slots reserved for members' addresses. An evicted connection is shut down, and ends as if the peer
had closed it.
"""

import contextlib
import socket
from collections.abc import Callable, Iterator, Mapping

from ringcast.security.tunnel import Tunnel

from ...discovery.member import Member
from ...discovery.transport.address import is_loopback
from ...discovery.transport.admission import Admission, Pending, origin_of
from ..config import NodeConfig
from .connection import Connection


def admission_of(config: NodeConfig) -> Admission:
    """Return the configured limits for new connections."""
    return Admission(
        timeout=config.handshake_timeout,
        pending=config.handshakes_pending,
        pending_each=config.handshakes_per_address,
        rate=config.handshake_rate,
        local_rate=config.local_handshake_rate,
        strangers_rate=config.strangers_handshake_rate,
    )


class PendingHandshakes:
    """The unfinished handshakes of one channel."""

    def __init__(self, config: NodeConfig, members: Callable[[], Mapping[str, Member]]) -> None:
        """Create an empty set. `members` returns the current view's members by id."""
        self._pending: Pending[Connection] = Pending(admission_of(config), self._has_begun)
        self._sockets: dict[Connection, socket.socket] = {}
        self._tunnels: dict[Connection, Tunnel] = {}
        self._members = members
        self.crowded_out = 0

    def __contains__(self, connection: Connection) -> bool:
        """Return whether the connection's handshake is pending."""
        return connection in self._pending

    def __iter__(self) -> Iterator[Connection]:
        """Iterate over the connections, oldest first."""
        return iter(self._pending.all())

    def add(self, connection: Connection, sock: socket.socket, protocol: object = None) -> None:
        """Add a connection with its socket's protocol, evicting one if a limit is exceeded."""
        try:
            host: str = sock.getpeername()[0]
            is_near = is_loopback(host) or host == sock.getsockname()[0] or self._is_member_host(host)
        except OSError:  # the peer has already disconnected
            host = ""
            is_near = False
        connection.peer_host = host
        crowded = self._pending.add(connection, origin_of(host), is_near=is_near)
        self._sockets[connection] = sock
        if isinstance(protocol, Tunnel):
            self._tunnels[connection] = protocol
        if crowded is not None:
            self.crowded_out += 1
            with contextlib.suppress(OSError):
                self._sockets.pop(crowded).shutdown(socket.SHUT_RDWR)
            if (tunnel := self._tunnels.pop(crowded, None)) is not None:
                tunnel.abort()  # or it would still answer the input that has already arrived

    def discard(self, connection: Connection) -> None:
        """Remove a connection if it is present."""
        self._pending.discard(connection)
        self._sockets.pop(connection, None)
        self._tunnels.pop(connection, None)

    def _has_begun(self, connection: Connection) -> bool:
        return connection in self._tunnels and self._tunnels[connection].has_begun

    def _is_member_host(self, host: str) -> bool:
        return any(member.address.rpartition(":")[0].strip("[]") == host for member in self._members().values())
