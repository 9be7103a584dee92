"""The items of one row in memory."""

from bisect import bisect_left, bisect_right, insort
from collections.abc import Iterable


class SortedItems:
    """Values by key, which can be read in the order of their keys; see `ItemStore`."""

    __slots__ = ("_keys", "_values")

    def __init__(self) -> None:
        self._keys: list[str] = []
        self._values: dict[str, bytes] = {}

    def change(self, items: Iterable[tuple[str, bytes | None]]) -> None:
        """Set items, and delete those whose value is None."""
        for key, value in items:
            if value is not None:
                if key not in self._values:
                    insort(self._keys, key)
                self._values[key] = value
            elif self._values.pop(key, None) is not None:
                del self._keys[bisect_left(self._keys, key)]

    def page(self, after: str | None, limit: int) -> list[tuple[str, bytes]]:
        """Return the first `limit` items whose keys are greater than `after`."""
        start = bisect_right(self._keys, after or "")
        return [(key, self._values[key]) for key in self._keys[start : start + limit]]

    def between(self, low: str, high: str, limit: int, *, reverse: bool) -> list[tuple[str, bytes]]:
        """Return the first `limit` items with ``low <= key < high``."""
        places = self.places(low, high)[:: -1 if reverse else 1][:limit]
        return [(self._keys[place], self._values[self._keys[place]]) for place in places]

    def places(self, low: str, high: str) -> range:
        """Return the positions of the items with ``low <= key < high``."""
        return range(bisect_left(self._keys, low), bisect_left(self._keys, high))

    def find(self, keys: Iterable[str]) -> dict[str, bytes]:
        """Return the items that have one of these keys."""
        return {key: self._values[key] for key in keys if key in self._values}
