"""A collection that can be walked a little at a time while it changes.

A dict must be copied for that, which touches every value and blocks the loop for 20 ms per million. Here the items lie
in small lists, the *pages*. Only the list of pages is copied at once, and each page when the walk reaches it.
"""

from collections.abc import Iterator
from itertools import chain

PAGE = 64
"""Items per page. A removal searches one page."""


class PagedList[T]:
    """Items in the order of their addition."""

    __slots__ = ("_closed", "_open")

    def __init__(self) -> None:
        self._closed: dict[int, list[T]] = {}
        """The pages that were once full, by their `id`. They only shrink, and are dropped when they are empty."""
        self._open: list[T] = []
        """The page that takes new items."""

    def add(self, item: T) -> list[T]:
        """Add an item and return its page, which the caller must store for `remove`."""
        page = self._open
        page.append(item)
        if len(page) == PAGE:
            self._closed[id(page)] = page
            self._open = []
        return page

    def remove(self, item: T, page: list[T]) -> None:
        """Remove an item from the page that `add` has returned for it."""
        page.remove(item)
        if not page:
            self._closed.pop(id(page), None)

    def walk(self) -> Iterator[T]:
        """Return the present items, each once. Those that are removed during the walk may or may not appear."""
        # The open page is copied now, so that the walk sees no later addition.
        pages = [*self._closed.values(), self._open.copy()]
        return chain.from_iterable(map(list[T].copy, pages))
