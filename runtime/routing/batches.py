"""Reads a stream for blocking code, to which each trip to the event loop costs many times as much as an item."""

from collections.abc import AsyncIterator
from itertools import islice
from typing import Any, cast

from ringcast.interpreter.memory import referents

from ..activation.turns.streams import WINDOW
from .streams import StreamReader

BATCH_ITEMS = WINDOW // 2
"""The most items of one trip. With half a window, the handler is given room as often as by any other reader."""

BATCH_BYTES = 256 << 10
"""A trip takes no further item once it has about this much. Large items would gain nothing, and fill the memory."""

_PARTS_SEEN = 64
"""How many parts of an item are looked at to guess its size."""

_ENTRY_BYTES = 64
_NUMBERS = frozenset({type(None), bool, int, float})


class BatchReader[T]:
    """Takes several items of an async iterator at a time. An error comes after the items before it."""

    def __init__(self, items: AsyncIterator[T], *, is_query: bool) -> None:
        """Read `items`. Those of a query exist already, so it may be read ahead without delaying any for long."""
        self._items = items
        self._is_query = is_query
        self._error: Exception | None = None

    async def next(self) -> list[T]:
        """Wait for one item, and return it with those that are ready behind it. Return none at the end."""
        if self._error is not None:
            raise self._take_error()
        taken: list[T] = []
        size = 0
        try:
            async for item in self._items:
                taken.append(item)
                if len(taken) == BATCH_ITEMS or not self._is_next_ready():
                    break
                size += _guess_bytes(item)
                if size >= BATCH_BYTES:
                    break
        except Exception as error:
            if not taken:
                raise
            self._error = error
        return taken

    async def aclose(self) -> None:
        """Close the iterator."""
        self._error = None
        await cast("Any", self._items).aclose()

    def _is_next_ready(self) -> bool:
        return self._is_query or (isinstance(self._items, StreamReader) and self._items.has_item)

    def _take_error(self) -> Exception:
        """Return the error and forget it, because its traceback refers to this reader."""
        error = self._error
        self._error = None
        assert error is not None
        return error


def _guess_bytes(item: object) -> int:
    """Guess the size of an item from its outermost parts."""
    size = 0
    parts: list[Any] = [item]
    for part in islice(parts, _PARTS_SEEN):
        kind: Any = type(part)  # pyright: ignore[reportUnknownVariableType]
        if kind is str or kind is bytes or kind is bytearray:
            size += len(part)
        elif kind is list or kind is tuple or kind is dict or kind is set:
            size += len(part) * _ENTRY_BYTES
            parts += islice(part.values() if kind is dict else part, _PARTS_SEEN // 4)
        elif kind is memoryview or kind.__name__ == "ndarray":
            size += part.nbytes
        elif kind.__name__ == "Tensor" and kind.__module__ == "torch":
            size += part.numel() * part.element_size()
        elif kind not in _NUMBERS and not issubclass(kind, type):  # a record's referents are its fields and its class
            parts += referents(part)
    return size
