"""Remembers the tells that were written to a connection until the peer has confirmed that it read them.

A tell has no reply, so a broken connection could lose it without a trace. Shortly after tells were written, the sender
asks for a *receipt*, which the peer returns in order. What is unconfirmed when the connection ends may have been lost,
and becomes a dead letter. A LOST frame, which reports a dropped tell of the peer, has no reply either and counts as a
tell here.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextvars import Context
from operator import itemgetter

from ..transport.frames import CALL, LOST, TELL, TELL_X
from .calls import BacklogMessage

type Tell = bytes | BacklogMessage
"""A tell's frame, or a client's tell that this node forwards."""

DELAY = 0.02
"""Seconds from writing a tell to asking for its receipt. One receipt covers all tells of that time."""

_TELL_TYPES = frozenset({TELL, TELL_X, LOST, 0})
"""The second bytes of the frames that may be tells. A 0 begins the length of a frame with very many fields."""

_TELL_OR_CALL_TYPES = _TELL_TYPES | {CALL}
_second_byte = itemgetter(1)


def may_be_tell(frame: bytes) -> bool:
    """Return whether a packed frame may be a tell, without decoding it.

    A frame is a msgpack array, so its first byte is its length and its second byte its type. A client's CALL is a tell
    if its call number, the third byte, is 0.
    """
    return frame[1] in _TELL_TYPES or (frame[1] == CALL and frame[2] == 0)


class TellReceipts:
    """The unconfirmed tells of one connection.

    Attributes:
        sending: The large tells that are still being sent in pieces, by transfer number. A request for a receipt
            would overtake them, so they are added only when their last piece is written.
    """

    __slots__ = ("_loop", "_not_requested", "_requested", "_send_request", "_timer", "sending")

    def __init__(self, loop: asyncio.AbstractEventLoop, send_request: Callable[[], None]) -> None:
        """Create the record. `send_request` writes a request for a receipt, behind all that was written before."""
        self.sending: dict[int, Tell] = {}
        self._loop = loop
        self._send_request = send_request
        self._not_requested: list[Tell] = []
        """The tells that were written since the last request."""
        self._requested: deque[list[Tell]] = deque()
        """The tells that each outstanding receipt covers, oldest first."""
        self._timer: asyncio.TimerHandle | None = None
        """Sends the next request. It is set exactly while `_not_requested` has tells."""

    def written(self, frames: Sequence[bytes]) -> None:
        """Remember the tells among frames that are being written, and schedule a request for their receipt."""
        if _TELL_OR_CALL_TYPES.isdisjoint(map(_second_byte, frames)):
            return  # most batches have only asks and replies, which this finds out without a loop in Python
        tells = self._not_requested
        for frame in frames:
            if frame[1] in _TELL_TYPES or (frame[1] == CALL and frame[2] == 0):  # `may_be_tell`, without a call
                tells.append(frame)
        if tells:
            self._request_soon()

    def add(self, tell: Tell) -> None:
        """Remember one tell that is being written, and schedule a request for its receipt."""
        self._not_requested.append(tell)
        self._request_soon()

    def _request_soon(self) -> None:
        if self._timer is None:
            # The empty context keeps the timer from holding on to the variables of whoever sent the tell.
            self._timer = self._loop.call_later(DELAY, self.request, context=Context())

    def request(self, *, is_ping: bool = False) -> None:
        """Ask for a receipt now, if tells were written since the last request. As a ping, ask in any case."""
        if self._timer is not None:
            self._timer.cancel()
        elif not is_ping:
            return
        self._requested.append(self._not_requested)
        self._not_requested = []
        self._timer = None
        self._send_request()

    @property
    def has_unconfirmed(self) -> bool:
        """Whether the peer has yet to confirm a tell that was written."""
        return bool(self._not_requested) or any(self._requested)

    def confirmed(self) -> None:
        """Take a receipt: forget the tells that the oldest outstanding request covers."""
        if self._requested:
            self._requested.popleft()

    def close(self, *, is_read: bool) -> Iterator[Tell]:
        """Stop asking, and return the tells that may have been lost.

        If the peer is known to read all that was written (`is_read`), those are only the unfinished large ones.
        """
        if self._timer is not None:
            self._timer.cancel()
        unconfirmed = () if is_read else (*self._requested, self._not_requested)
        return (tell for tells in (*unconfirmed, self.sending.values()) for tell in tells)
