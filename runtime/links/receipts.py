"""`TellReceipts`: remembers the tells written to a connection until the peer has confirmed that it read them.

A tell has no reply, so a broken connection could lose it without a trace. Shortly after tells were written, the sender
asks for a receipt, which the peer returns in order. What is unconfirmed when the connection ends may have been lost.
The report that a tell of the peer was dropped has no reply either, and is kept like a tell.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextvars import Context
from typing import TypeAlias

from ..transport.frames import CALL, LOST, TELL, TELL_X
from .calls import BacklogMessage

Tell: TypeAlias = bytes | BacklogMessage
"""A tell's frame, or a client's tell that this node passes on."""

DELAY = 0.02
"""Seconds from writing a tell to asking for its receipt. One receipt covers all tells of that time."""


def may_be_tell(frame: bytes) -> bool:
    """Return whether a packed frame may be a tell, by its first bytes. A 0 begins the length of a very long frame."""
    return frame[1] in _CODES or (frame[1] == CALL and frame[2] == 0)


_CODES = frozenset({TELL, TELL_X, LOST, 0})


class TellReceipts:
    """The unconfirmed tells of one connection."""

    __slots__ = ("_ask", "_asked", "_loop", "_timer", "_written", "sending")

    def __init__(self, loop: asyncio.AbstractEventLoop, ask: Callable[[], None]) -> None:
        """Start with none. `ask` writes a request for a receipt, behind all that was written."""
        self._loop, self._ask = loop, ask
        self._written: list[Tell] = []
        self._asked: deque[list[Tell]] = deque()
        """The tells that each outstanding receipt covers."""
        self._timer: asyncio.TimerHandle | None = None
        self.sending: dict[int, Tell] = {}
        """Large tells that are still being sent in pieces, which a request would overtake, by transfer number."""

    def written(self, frames: Iterable[bytes]) -> None:
        """Remember the tells among frames that are being written."""
        for frame in frames:
            if frame[1] in _CODES or (frame[1] == CALL and frame[2] == 0):  # `may_be_tell`, without a call per frame
                self._written.append(frame)
        if self._written and self._timer is None:
            self._timer = self._loop.call_later(DELAY, self.request, context=Context())

    def add(self, tell: Tell) -> None:
        """Remember one tell that is being written."""
        self._written.append(tell)
        self.written(())

    def request(self, *, is_ping: bool = False) -> None:
        """Ask for a receipt now, if tells were written since the last request, or as a sign of life."""
        if self._timer is not None:
            self._timer.cancel()
        if self._timer is not None or is_ping:
            self._asked.append(self._written)
            self._written, self._timer = [], None
            self._ask()

    def confirmed(self) -> None:
        """Forget the tells that the oldest outstanding receipt covers."""
        if self._asked:
            self._asked.popleft()

    def close(self, *, is_read: bool) -> Iterator[Tell]:
        """Stop asking, and return the unconfirmed tells. If all that was written `is_read`, only the unfinished."""
        if self._timer is not None:
            self._timer.cancel()
        written = () if is_read else (*self._asked, self._written)
        return (tell for tells in (*written, self.sending.values()) for tell in tells)
