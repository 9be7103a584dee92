"""Sends and receives UDP datagrams, resolving host names in the background.

Members may advertise host names. Datagrams to a name are dropped until the name is resolved, which the protocol treats
as packet loss. Resolved names are cached.
"""

import asyncio
import socket
from collections.abc import Callable, Coroutine
from functools import lru_cache
from ipaddress import ip_address
from typing import Any

from .address import split_address

_RECEIVE_BYTES = 2048
"""Receive buffer size, larger than any valid datagram. A longer datagram is truncated and then rejected."""

_BURST = 64
"""Maximum number of datagrams read in one iteration of the event loop."""

_RESOLVED_FOR = 30.0
"""Seconds after which a cached name is resolved again."""

_NAMES_MAX = 1024
"""Size of the name cache. The least recently resolved name is evicted."""


@lru_cache(maxsize=_NAMES_MAX)
def _normalized(ip: str) -> str:
    return str(ip_address(ip))


class Datagrams:
    """Sends and receives on one bound socket until it is closed."""

    def __init__(
        self,
        sock: socket.socket,
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
        on_datagram: Callable[[bytes], None],
        on_send_failed: Callable[[], None],
    ) -> None:
        """Start reading from `sock`, which the caller must close. `spawn` starts tasks and owns them."""
        self._sock = sock
        self._is_ipv6 = sock.family == socket.AF_INET6
        self._spawn = spawn
        self._on_datagram = on_datagram
        self._on_send_failed = on_send_failed
        self._loop = asyncio.get_running_loop()
        self._resolved: dict[str, tuple[float, str | None]] = {}
        self.sent = 0
        self.received = 0
        self._loop.add_reader(sock, self._on_readable)

    def close(self) -> None:
        """Stop reading. The socket stays open."""
        self._loop.remove_reader(self._sock)

    def send(self, address: str, data: bytes) -> None:
        """Send one datagram. Local failures call `on_send_failed`; other failures count as packet loss."""
        host, port = split_address(address)
        literal = self._literal(host)
        if literal is None:
            return
        if self._is_ipv6 and ":" not in literal:
            literal = f"::ffff:{literal}"
        try:
            self._sock.sendto(data, (literal, port))
            self.sent += 1
        except BlockingIOError, ConnectionRefusedError, ConnectionResetError, socket.gaierror:
            pass  # Treated as packet loss: a full buffer, an earlier ICMP error, or the wrong address family.
        except OSError:
            self._on_send_failed()

    def _literal(self, host: str) -> str | None:
        try:
            return _normalized(host)
        except ValueError:
            asked_at, literal = self._resolved.get(host, (float("-inf"), None))
            if self._loop.time() >= asked_at + _RESOLVED_FOR:
                self._keep(host, literal)
                self._spawn(self._resolve(host))
            return literal

    async def _resolve(self, host: str) -> None:
        try:
            flags = socket.AI_V4MAPPED if self._is_ipv6 else 0
            found = await self._loop.getaddrinfo(host, None, family=self._sock.family, flags=flags)
        except OSError, UnicodeError:
            return
        self._keep(host, str(found[0][4][0]))

    def _keep(self, host: str, literal: str | None) -> None:
        self._resolved.pop(host, None)
        if len(self._resolved) >= _NAMES_MAX:
            del self._resolved[next(iter(self._resolved))]
        self._resolved[host] = (self._loop.time(), literal)

    def _on_readable(self) -> None:
        for _ in range(_BURST):
            try:
                data = self._sock.recv(_RECEIVE_BYTES)
            except BlockingIOError:
                return
            except OSError:
                continue  # An ICMP error for a datagram sent earlier.
            self.received += 1
            self._on_datagram(data)
