"""Lets a few messages per actor through to a node that has asked its peer to hold back.

The node has too many bytes queued (see `in_flight`), but its idle actors should not wait for the busy ones. So each
actor is lent credit for a few messages. During a hold, the node returns credit when a message leaves the mailbox rather
than when it is accepted. Only actors that keep up are therefore sent more.

All loans share a reserve: a quarter of the receiver's limit for this node. Half of the reserve is kept for actors
without a loan, so that many slow actors cannot shut out a fast one.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from .in_flight import LIGHT, SMALL_BATCH

FEW: Final = 16
"""Messages that one actor may have on loan."""


class Trickle:
    """The credit lent for messages to one peer, by route."""

    def __init__(self) -> None:
        self._reserve = 0
        self._lent = 0
        self._sizes: dict[object, deque[int]] = {}

    def open(self, reserve: int) -> None:
        """Set the reserve in bytes. Outstanding loans still count."""
        self._reserve = reserve

    def clear(self) -> None:
        """Drop the reserve and all loans when the hold ends."""
        self._reserve = self._lent = 0
        self._sizes.clear()

    def admits(self, route: object, size: int) -> bool:
        """Return whether a message of `size` bytes may be sent. A large one needs a route without loans."""
        sizes = self._sizes.get(route)
        if self._lent + _weight(size) > self._reserve:
            return False
        return not sizes or (size <= SMALL_BATCH and len(sizes) < FEW and self._lent * 2 < self._reserve)

    def lend(self, route: object, size: int) -> None:
        """Record a message that was sent on loan."""
        self._lent += _weight(size)
        self._sizes.setdefault(route, deque()).append(_weight(size))

    def repay(self, route: object, count: int) -> None:
        """Repay the route's `count` oldest loans, whose messages have left the mailbox.

        Grants for messages sent before the hold look the same. A slow actor is therefore sent `FEW` more messages for
        every `GRANT_EVERY` that it processes.
        """
        sizes = self._sizes.get(route)
        while sizes and count > 0:
            self._lent -= sizes.popleft()
            count -= 1
        if sizes is not None and not sizes:
            del self._sizes[route]


def _weight(size: int) -> int:
    """Return the bytes that the receiver charges for a message of this size."""
    return LIGHT if size <= SMALL_BATCH else size
