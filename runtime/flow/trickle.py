"""Loans: what of new messages still leaves for a node that has asked to hold them back.

It has too many waiting (see `inflight`), but hardly for all of its actors: one that is idle is not to wait until
others have worked theirs off. So each actor may have a few messages from here that have not left its mailbox yet. While
its node holds, it gives the credit of each message back just then, and not when there is room, as it does otherwise; so
an actor that keeps up is sent more, and one that is behind is not.

All together are no more than a reserve, a quarter of what may wait there of this node's messages. The second half
of it is for actors that have none: many that are behind do not keep out one that is not.
"""

from __future__ import annotations

from collections import deque
from typing import Final

from .in_flight import LIGHT, SMALL_BATCH

FEW: Final = 16
"""Messages that one actor may have on loan."""


class Trickle:
    """What one peer has on loan, by the route to each actor."""

    def __init__(self) -> None:
        """Lend nothing yet."""
        self._reserve = 0
        self._lent = 0
        self._sizes: dict[object, deque[int]] = {}

    def open(self, reserve: int) -> None:
        """Lend so many bytes at most from now on; what is lent is still to be given back."""
        self._reserve = reserve

    def clear(self) -> None:
        """Lend nothing, and forget what was lent: nobody is held any more."""
        self._reserve = self._lent = 0
        self._sizes.clear()

    def admits(self, route: object, size: int) -> bool:
        """Return whether a message of `size` bytes may leave; of those that are not small, one at a time."""
        sizes = self._sizes.get(route)
        if self._lent + _weight(size) > self._reserve:
            return False
        return not sizes or (size <= SMALL_BATCH and len(sizes) < FEW and self._lent * 2 < self._reserve)

    def lend(self, route: object, size: int) -> None:
        """Note that a message has left."""
        self._lent += _weight(size)
        self._sizes.setdefault(route, deque()).append(_weight(size))

    def repay(self, route: object, count: int) -> None:
        """Note that so many messages have left the actor's mailbox: the oldest, for they are handled in order.

        Credit for what was sent before the hold comes in rounds, and looks the same: so an actor that is behind is
        sent `FEW` more for each `GRANT_EVERY` that it has worked off.
        """
        sizes = self._sizes.get(route)
        while sizes and count > 0:
            self._lent -= sizes.popleft()
            count -= 1
        if sizes is not None and not sizes:
            del self._sizes[route]


def _weight(size: int) -> int:
    """Return what a message counts where it waits."""
    return LIGHT if size <= SMALL_BATCH else size
