"""`UnreadReplies`: bounds the memory of the replies that wait for one peer, and tells a slow reader from a stopped one.

Each reply is a copy, so the only way to have fewer is to make them later. With more than ``unsent_bytes`` waiting, the
peer is *behind*:

* The asks of a full member stay in their mailboxes until it has caught up. That cannot deadlock, even if two nodes do
  it to each other: a node reads and acknowledges replies whatever its actors wait for. Clients and limited nodes get no
  such wait, because they could use it to hold up the other callers of an actor.
* Handlers that are running still reply. Above four times the limit, or for a client above the limit itself, a large
  reply becomes an error of its own call.
* A peer that reads nothing for ``half_frame_timeout`` is disconnected.
"""

import asyncio
from collections.abc import Callable
from typing import Final

from .peer_limits import PeerLimits

CHECKS: Final = 10
"""The checks in a row at which a peer must have read nothing. Unlike a time, they do not count a blocked event loop."""


class UnreadReplies:
    """Watches one connection while its peer is behind.

    Attributes:
        is_behind: Whether more than the limit waits for the peer.
    """

    def __init__(self, limits: PeerLimits) -> None:
        self.is_behind = False
        self._limits = limits
        self._buffered = 0
        """The size of the write buffer when it was last seen."""
        self._checks_without_read = 0
        self._timer: asyncio.TimerHandle | None = None

    @property
    def most(self) -> int:
        """The bytes from which no further reply is taken."""
        return self._limits.refused_from * self._limits.unsent_bytes

    def update(self, buffered: int, large: int, check: Callable[[], None]) -> bool:
        """Take the bytes in the write buffer and in large replies. Return whether `is_behind` has changed.

        While the peer is behind, `check` is called now and then, and must call `has_stopped` and this method.
        """
        if buffered < self._buffered:
            self.has_read()
        self._buffered = buffered
        was_behind = self.is_behind
        self.is_behind = buffered + large > self._limits.unsent_bytes
        if not self.is_behind:
            self.stop()
        elif self._timer is None:
            self._timer = asyncio.get_running_loop().call_later(self._limits.half_frame_timeout / CHECKS, check)
        return self.is_behind != was_behind

    def has_read(self) -> None:
        """Note that the peer has read something."""
        self._checks_without_read = 0

    def has_stopped(self) -> bool:
        """Count a check, and return whether the peer has read nothing for too long."""
        self._timer = None
        self._checks_without_read += 1
        return self._checks_without_read > CHECKS

    def stop(self) -> None:
        """End the checks."""
        self._checks_without_read = 0
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
