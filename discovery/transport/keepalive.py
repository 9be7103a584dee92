"""Whether the other end of a TCP connection is still there: as this machine's kernel sees it.

Two ends look the same to who writes to them, for nothing more can be written: one whose machine is gone, or
the way to it, and one whose program is busy and reads nothing for a while. The kernel knows better. A busy
machine acknowledges what has come and answers each question whether there is room again; one that is gone
answers nothing. TCP's own limit of time (``TCP_USER_TIMEOUT``) counts both alike, so it has to be as long as
a program may be busy, and who is gone is found out here.

Linux tells it (``TCP_INFO``); elsewhere a `Pulse` is always there.

References:
    tcp(7); ``struct tcp_info`` in linux/tcp.h.
"""

from __future__ import annotations

import socket
import struct

__all__ = ["GONE_AFTER", "Pulse", "pulse_of"]

GONE_AFTER = 5.0
"""Seconds without any answer after which the other end is gone."""

UNANSWERED = 2
"""Questions, or repeated packets, without an answer from which on it counts: one answer may be held back by the
other kernel, which does not answer more than two a second."""

_RETRANSMITS, _PROBES, _LAST_ACK = 2, 3, struct.Struct("=56xI")


class Pulse:
    """What is known of one connection, from look to look."""

    __slots__ = ("_since",)

    def __init__(self) -> None:
        """Begin with a connection that answers."""
        self._since: float | None = None

    def is_gone(self, info: bytes, now: float) -> bool:
        """Take a look; return whether nothing has been heard of the other end for `GONE_AFTER` seconds.

        Args:
            info: A ``struct tcp_info``; empty where there is none.
            now: Monotonic seconds.
        """
        if len(info) < _LAST_ACK.size or max(info[_RETRANSMITS], info[_PROBES]) < UNANSWERED:
            self._since = None
            return False
        if self._since is None:
            self._since = now
        silent_ms: int = _LAST_ACK.unpack_from(info)[0]
        return now - self._since >= GONE_AFTER and silent_ms >= GONE_AFTER * 1000


def pulse_of(connection: socket.socket) -> bytes:
    """Return what the kernel knows of a connection, for `Pulse.is_gone`; empty if it tells nothing."""
    if not hasattr(socket, "TCP_INFO"):
        return b""
    try:
        return connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _LAST_ACK.size)
    except (AttributeError, OSError):  # it has ended, or is no TCP connection, as in a simulation
        return b""
