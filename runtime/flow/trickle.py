"""Lets a few messages per actor through to a node that has asked its peer to hold back.

The node has too many bytes queued (see `in_flight`), but its idle actors should not wait for the busy ones. So each
actor is lent credit for a few messages. During a hold, the node returns credit when a message leaves the mailbox rather
than when it is accepted. Only actors that keep up are therefore sent more.

All loans share a reserve: a quarter of the receiver's limit for this node. Half of the reserve is kept for actors
without a loan, so that many slow actors cannot shut out a fast one.
"""

from collections import deque
from collections.abc import Iterator
from typing import Final

from .in_flight import LIGHT, SMALL_BATCH

FEW: Final = 16
"""Messages that one actor may have on loan."""


class Trickle[RouteT]:
    """The credit lent for messages to one peer, by route."""

    def __init__(self) -> None:
        self._reserve = 0
        self._lent = 0
        self._sizes: dict[RouteT, deque[int]] = {}
        self._refused: dict[RouteT, None] = {}
        """The routes without a loan whose small message has found the reserve used up, oldest first."""

    def open(self, reserve: int) -> None:
        """Set the reserve in bytes. Outstanding loans still count."""
        self._reserve = reserve

    def clear(self) -> None:
        """Drop the reserve and all loans when the hold ends."""
        self._reserve = self._lent = 0
        self._sizes.clear()
        self._refused.clear()

    def admits(self, route: RouteT, size: int) -> bool:
        """Return whether a message of `size` bytes may be sent. A large one needs a route without loans."""
        sizes = self._sizes.get(route)
        if self._lent + _weight(size) > self._reserve:
            if not sizes and size <= SMALL_BATCH:
                self._refused[route] = None
            return False
        return not sizes or (size <= SMALL_BATCH and len(sizes) < FEW and self._lent * 2 < self._reserve)

    def take_refused(self) -> Iterator[RouteT]:
        """Yield and forget the routes that wait for the reserve, for as long as it has room."""
        while self._refused and self._lent + LIGHT <= self._reserve:
            route = next(iter(self._refused))
            del self._refused[route]
            yield route

    def lend(self, route: RouteT, size: int) -> None:
        """Record a message that was sent on loan."""
        self._lent += _weight(size)
        self._sizes.setdefault(route, deque()).append(_weight(size))

    def repay(self, route: RouteT, count: int) -> None:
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
