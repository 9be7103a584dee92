"""The interface of a streaming unpacker, and a quick test for input that must be validated before it is fed."""

from collections.abc import Iterator
from typing import Any, Protocol

_ARRAY_16, _ARRAY_32 = b"\xdc", b"\xdd"
"""The msgpack markers of lists that declare more than 15 elements."""


class FrameUnpacker(Protocol):
    """The methods of msgpack's streaming Unpacker that links use."""

    def feed(self, next_bytes: bytes | bytearray | memoryview) -> None:
        """Append received bytes."""
        ...

    def unpack(self) -> Any:
        """Return the next object."""
        ...

    def tell(self) -> int:
        """Return how many bytes have been decoded."""
        ...

    def __iter__(self) -> Iterator[Any]:
        """Yield the objects that have been received entirely."""
        ...


def may_declare_long_list(data: bytes | memoryview) -> bool:
    """Return whether `data` may declare a long list and so needs `check_msgpack`. False positives are possible."""
    raw = data if isinstance(data, bytes) else bytes(data)
    return _ARRAY_32 in raw or _ARRAY_16 in raw
