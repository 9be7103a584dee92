"""A collection that can be walked in slices while it changes.

A dict must be copied for that, which touches every value and blocks the loop for 20 ms per million. Here only the list
of pages is copied at once, and each page when the walk reaches it.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Generic, TypeVar

T = TypeVar("T")

PAGE = 64
"""Items per page. A removal searches one page."""


class PagedList(Generic[T]):
    """Items in the order of their addition."""

    __slots__ = ("_closed", "_open")

    def __init__(self) -> None:
        """Start empty."""
        self._closed: dict[int, list[T]] = {}
        self._open: list[T] = []

    def add(self, item: T) -> list[T]:
        """Add an item and return its page, which `remove` needs."""
        page = self._open
        page.append(item)
        if len(page) == PAGE:
            self._closed[id(page)] = page
            self._open = []
        return page

    def remove(self, item: T, page: list[T]) -> None:
        """Remove an item from its page."""
        page.remove(item)
        if not page:
            self._closed.pop(id(page), None)

    def walk(self) -> Iterator[T]:
        """Return the present items, each once. Those that are removed during the walk may be left out."""
        return chain.from_iterable(map(list[T].copy, [*self._closed.values(), self._open.copy()]))
