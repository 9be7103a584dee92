"""Reads a stream for blocking code, to which each trip to the event loop costs many times as much as an item."""

from __future__ import annotations

from collections.abc import AsyncIterator
from typing import Any, Generic, TypeVar, cast

from ..activation.turns.streams import WINDOW
from .streams import StreamReader

T = TypeVar("T")

BATCH_ITEMS = WINDOW // 2
"""The most items of one trip. With half a window, the handler is given room as often as by any other reader."""


class BatchReader(Generic[T]):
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
        try:
            async for item in self._items:
                taken.append(item)
                if len(taken) == BATCH_ITEMS or not self._is_next_ready():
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
