"""Large messages on their way: one that leaves in pieces, and one that arrives in them."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from io import BytesIO

from .turn_effects import Effect

JOINED = 1 << 20
"""Bytes of a part of a large message up to which it is joined at its end: a tenth of a millisecond."""
REST = 4096
"""Bytes of what is left of a message up to which it is no piece of its own."""
SHARE = 8
"""What a chunk is of all that came with it, at least, to be held as a view of that: an eighth."""


@dataclass(slots=True, eq=False)
class LargeOutgoing:
    """A large message that leaves in pieces."""

    number: int
    parts: deque[memoryview]
    size: int
    is_answer: bool
    """Whether the peer has asked for it: then it counts as unsent."""
    may_be_held: bool
    """Whether it waits while new messages to the peer are held back."""
    announce: bytes
    sent: Callable[[], None]
    effect: Effect | None
    """What of a turn's it is: then it leaves under a lease only."""
    left: int
    """Bytes that have still to leave."""

    def cut(self, most: int) -> list[memoryview]:
        """Return what leaves next: up to `most` bytes, or all that is left if that is little more."""
        if self.left <= most + REST:
            most = self.left
        self.left -= most
        piece: list[memoryview] = []
        while most:
            part = self.parts.popleft()
            if len(part) > most:
                self.parts.appendleft(part[most:])
                part = part[:most]
            most -= len(part)
            piece.append(part)
        return piece


class LargeIncoming:
    """A large message that arrives in pieces.

    What it claims allocates nothing: its memory grows as pieces come.

    A part of up to `JOINED` bytes is joined when it is whole, which is quickest: memory that grows is
    moved, and asked of the kernel, again and again. To join a larger one would stop the loop for as long as it
    is large, so its pieces are copied to their place at once. A `BytesIO` gives up its buffer as a bytes object
    without another copy.
    """

    __slots__ = ("_chunks", "_done", "_lengths", "_part", "_room", "missing", "size")

    def __init__(self, lengths: list[int]) -> None:
        """Expect parts of these lengths, one after the other."""
        self.missing = self.size = sum(lengths)
        self._lengths = deque(lengths)
        self._done: list[bytes] = []
        self._next()

    def _next(self) -> None:
        self._room = self._lengths.popleft()
        self._chunks: list[bytes | memoryview] = []
        self._part = BytesIO() if self._room > JOINED else None

    def take(self, chunk: memoryview, beside: int = 0) -> None:
        """Take in what follows.

        Args:
            chunk: Stays as it is until the message is whole, or has settled.
            beside: Bytes that a view of it holds on to.
        """
        self.missing -= len(chunk)
        while True:
            own = chunk[: self._room]
            if self._part is not None:
                self._part.write(own)
            else:
                self._chunks.append(own if len(own) * SHARE >= beside else bytes(own))
            self._room -= len(own)
            if self._room:
                return
            self._done.append(b"".join(self._chunks) if self._part is None else self._part.getvalue())
            chunk = chunk[len(own) :]
            if not self._lengths:
                return
            self._next()

    def settle(self) -> None:
        """Copy what there are only views of: their memory is to be used again."""
        self._chunks = [bytes(chunk) for chunk in self._chunks]

    def parts(self) -> list[bytes]:
        """Return the parts of a message that is whole."""
        return self._done
