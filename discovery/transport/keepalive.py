"""Detects an unreachable TCP peer from the kernel's connection statistics.

Writes stall both when the peer is unreachable and when its process is too busy to read. The kernel sees a difference: a
busy peer's machine still acknowledges data and answers window probes. ``TCP_USER_TIMEOUT`` treats both cases alike, so
it must be long enough for a busy process. This module detects an unreachable peer sooner.

It needs Linux's ``TCP_INFO``. On other systems `AckMonitor` never reports a peer as gone.

References:
    tcp(7); ``struct tcp_info`` in linux/tcp.h.
"""

import socket
import struct

from ringcast.system.sockets import tcp_info

GONE_AFTER = 5.0
"""Seconds without an acknowledgement after which the peer counts as unreachable."""

UNANSWERED = 2
"""Unanswered probes or retransmissions at which the `GONE_AFTER` timer starts.

One is not enough, because the peer's kernel answers at most two probes per second.
"""

_RETRANSMITS = 2
_PROBES = 3
_LAST_ACK = struct.Struct("=56xI")


class AckMonitor:
    """Tracks for how long one connection's peer has not acknowledged anything."""

    __slots__ = ("_since",)

    def __init__(self) -> None:
        """Assume at first that the peer is reachable."""
        self._since: float | None = None

    def is_gone(self, info: bytes, now: float) -> bool:
        """Record a sample, and return whether the peer has been silent for `GONE_AFTER` seconds.

        Args:
            info: A ``struct tcp_info``; empty if unavailable.
            now: Monotonic time in seconds.
        """
        if len(info) < _LAST_ACK.size or max(info[_RETRANSMITS], info[_PROBES]) < UNANSWERED:
            self._since = None
            return False
        if self._since is None:
            self._since = now
        silent_ms: int = _LAST_ACK.unpack_from(info)[0]
        return now - self._since >= GONE_AFTER and silent_ms >= GONE_AFTER * 1000


def tcp_info_of(connection: socket.socket) -> bytes:
    """Return the connection's ``struct tcp_info`` for `AckMonitor.is_gone`, or empty bytes if unavailable."""
    return tcp_info(connection, _LAST_ACK.size)
