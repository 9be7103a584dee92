"""An optional store method that reads a few items from each of many rows in one request.

Cleanup visits thousands of rows, and nearly all of them have only a few small items of interest. A range that exceeds
the limits here is not returned, which bounds the size of the response. The caller reads such a range page by page, as
it does every range in a store that lacks the method.
"""

from collections.abc import Sequence
from itertools import batched
from typing import NamedTuple, Protocol, cast

from .opting_in import not_own

RANGES_MAX = 128
"""The most ranges in one request."""

RANGE_ITEMS_MAX = 64
"""The most items in a small range."""

RANGE_BYTES_MAX = 64 << 10
"""The most bytes that the values of a small range have together."""

type RangeItems = list[tuple[str, bytes]] | None
"""All keys and values of a range, sorted by key, or None if the range was not read."""


class ItemRange(NamedTuple):
    """The items of one row with ``low <= key < high``."""

    row: str
    low: str
    high: str

    @classmethod
    def of_key(cls, row: str, key: str) -> ItemRange:
        """Return the range that contains only one key."""
        return cls(row, key, key + "\x01")  # This is the next possible key, because keys contain no NUL.

    @classmethod
    def of_prefix(cls, row: str, prefix: str) -> ItemRange:
        """Return the range of the keys that start with an ASCII prefix, including the prefix itself."""
        return cls(row, prefix, prefix[:-1] + chr(ord(prefix[-1]) + 1))


class RangeStore(Protocol):
    """A store that can read from many rows at once. All of ringcast's stores can."""

    async def small_ranges(self, ranges: Sequence[ItemRange]) -> list[RangeItems]:
        """Return the items of each of up to 128 ranges, or None in place of a range that is not small.

        A range is small if it has at most 64 items, whose values take at most 64 KiB together.

        Raises:
            StoreError: If the store is unavailable.
        """
        ...


async def read_small_ranges(store: object, ranges: Sequence[ItemRange]) -> list[RangeItems]:
    """Read any number of ranges from any store. None stands for each range that the caller must read by itself."""
    # A custom store may transform what it writes, so a method that it merely inherits must not be used.
    if not_own(store, ["small_ranges"]):
        return [None] * len(ranges)
    found: list[RangeItems] = []
    for some in batched(ranges, RANGES_MAX, strict=False):
        found += await cast("RangeStore", store).small_ranges(some)
    return found
