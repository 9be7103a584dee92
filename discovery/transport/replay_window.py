"""A sliding window that detects replayed datagrams.

Datagrams are numbered, and the network may reorder or duplicate them. The window stores the highest accepted number and
a bitmap of the accepted numbers below it. A number is new if it is above the highest, or inside the window and
unmarked. Numbers older than the window cannot be checked and count as replays.

References:
    RFC 4303 (IPsec ESP), section 3.4.3.
"""

__all__ = ["WINDOW_SIZE", "ReplayWindow"]

WINDOW_SIZE = 1024
"""How far a datagram may lag behind the newest one, counted in the sender's datagrams to all recipients."""

_MASK = (1 << WINDOW_SIZE) - 1


class ReplayWindow:
    """The sequence numbers recently accepted from one sender."""

    __slots__ = ("_highest", "_marks")

    def __init__(self) -> None:
        """Create an empty window, which accepts any first number."""
        self._highest = -1
        self._marks = 0

    def is_new(self, number: int) -> bool:
        """Return whether the number, at least 0, may be accepted; changes nothing."""
        behind = self._highest - number
        return behind < 0 or (behind < WINDOW_SIZE and not self._marks >> behind & 1)

    def mark(self, number: int) -> None:
        """Record a number. Call this only after `is_new` returned True and the datagram was authenticated."""
        ahead = number - self._highest
        if ahead <= 0:
            self._marks |= 1 << -ahead
            return
        # Avoid the shift for large jumps: shifting by 2^60 would exhaust memory.
        self._marks = (self._marks << ahead & _MASK if ahead < WINDOW_SIZE else 0) | 1
        self._highest = number
