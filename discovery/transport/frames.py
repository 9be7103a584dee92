"""Length-prefixed framing, free of I/O: a four-byte big-endian length, then the payload.

Only received bytes are buffered; nothing is allocated for a declared length. A frame that exceeds the limit is rejected
as soon as its header arrives.
"""

HEAD_BYTES = 4


class FrameTooLarge(ValueError):
    """A frame's declared length exceeds the limit."""

    def __init__(self, size: int, limit: int) -> None:
        super().__init__(
            f"a peer sent a malformed membership message: a frame of {size} bytes, but the limit is {limit}"
        )
        self.size = size
        self.limit = limit


def framed(data: bytes) -> bytes:
    """Return `data` with its length prefix."""
    return len(data).to_bytes(HEAD_BYTES, "big") + data


class Frames:
    """Splits a byte stream into frames.

    Attributes:
        limit: Maximum payload size in bytes. May be changed between frames.
    """

    __slots__ = ("_held", "limit")

    def __init__(self, limit: int) -> None:
        self.limit = limit
        self._held = bytearray()

    def __len__(self) -> int:
        """Return the number of buffered bytes."""
        return len(self._held)

    def add(self, data: bytes) -> None:
        """Append received bytes to the buffer."""
        self._held += data

    def starts_with(self, mark: bytes) -> bool:
        """Return whether the buffer starts with `mark`."""
        return self._held.startswith(mark)

    def take(self) -> bytes | None:
        """Remove and return the next frame's payload, or return None if the frame is incomplete.

        Raises:
            FrameTooLarge: If the declared length exceeds the limit. The stream is unusable afterwards.
        """
        if len(self._held) < HEAD_BYTES:
            return None
        end = HEAD_BYTES + int.from_bytes(self._held[:HEAD_BYTES], "big")
        if end - HEAD_BYTES > self.limit:
            raise FrameTooLarge(end - HEAD_BYTES, self.limit)
        if len(self._held) < end:
            return None
        frame = bytes(memoryview(self._held)[HEAD_BYTES:end])
        del self._held[:end]
        return frame
