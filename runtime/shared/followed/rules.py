"""What a node believes about a followed list, and which item each reader gets next. No I/O.

A removed item must not be delivered from memory, even if the announcement of its removal is lost. So a node's copy of a
list is *trusted* only for a short time after the last news of it. After that, a reader has to wait for a check.
A *doubt* ends the trust at once. It is any sign that the copy may be wrong, such as a save that got no answer.

Rejected: a stream from the actor, which breaks at each move. A topic alone, which loses messages. A reader that fetches
from the store needs no buffer, never slows the actor, and can resume on any node.
"""

import math
import re
from dataclasses import dataclass
from typing import NamedTuple

CACHE_ITEMS = 256
CACHE_BYTES = 256 << 10
"""The most that a node caches of one list, and the usual size of a reader's page. One larger item is still held."""

PAGE_BYTES_MAX = 16 << 20
"""The most that a page can have, when small items are followed by much larger ones."""

TRUST_AFTER_NEWS = 1.0
"""Seconds for which a copy is trusted after an announcement or a check."""

TRUST_AFTER_CHECK = 30.0
"""Seconds from the start of the last check after which no announcement renews the trust, because it may be late."""

_POSITION = re.compile(r"(?P<list_id>[0-9a-f]{12}|)-(?P<number>[0-9]{1,14})")


@dataclass(slots=True, eq=False)
class KnownExtent:
    """The items of a list that a node knows of. Readers keep this object, to learn how a replaced list has ended.

    Attributes:
        prefix: The start of the items' keys. It is empty if the list has no items.
        first: The number of the oldest item.
        end: The number of the next item to be appended.
        largest: The size in bytes of the largest item that the list has ever had.
    """

    prefix: str = ""
    first: int = 0
    end: int = 0
    largest: int = 1

    def merge(self, other: KnownExtent) -> None:
        """Add an earlier or later state of the same list. All its numbers only grow, so the order does not matter."""
        self.first = max(self.first, other.first)
        self.end = max(self.end, other.end)
        self.largest = max(self.largest, other.largest)


class BegunCheck(NamedTuple):
    """What a copy knew when a check began: the monotonic time, its number of doubts, and the end of its list."""

    at: float
    doubts: int
    end: int


class ListCopy:
    """One node's copy of a list. Only one check may be in progress at a time.

    Attributes:
        extent: The list as far as it is known.
        cache: Recent items, by their list's prefix and their number. Those outside `extent` must not be delivered.
        trusted_until: The monotonic time from which nothing may be delivered without another check.
    """

    def __init__(self) -> None:
        self.extent = KnownExtent()
        self.cache: dict[tuple[str, int], bytes] = {}
        self.trusted_until = -math.inf
        self._cache_bytes = 0
        self._doubts = 0
        self._checked_at = -math.inf
        """When the last check began, unless there has been a doubt since."""

    def doubt(self) -> None:
        """Stop trusting the copy until a check that begins after now has finished."""
        self._doubts += 1
        self._checked_at = -math.inf
        self.trusted_until = -math.inf

    def take_announcement(self, extent: KnownExtent, new_items: list[bytes], now: float) -> bool:
        """Apply an announced extent that ends with `new_items`. Return False if it needs a check instead."""
        for number, packed in enumerate(new_items, start=extent.end - len(new_items)):
            self.remember(extent.prefix, number, packed)
        if extent.prefix != self.extent.prefix:
            # Announcements of different nodes can overtake each other, so only the store knows which list is newer.
            self.doubt()
            return False
        self.extent.merge(extent)
        self._renew_trust(now)
        return True

    def begin_check(self, now: float) -> BegunCheck:
        """Return what `finish_check` needs to know of this moment. Call it before the row is read."""
        return BegunCheck(now, self._doubts, self.extent.end)

    def finish_check(self, check: BegunCheck, stored: KnownExtent, now: float) -> None:
        """Apply the extent that a check has found in the store."""
        if stored.prefix != self.extent.prefix:  # The store has another list than the copy, or none.
            self.extent = stored
        elif stored.end < check.end:
            # The store has lost commits, as after a restore from a backup. Their numbers will be used for other items.
            self.extent = stored
            self.cache.clear()
        else:
            self.extent.merge(stored)  # Announcements may have come during the check.

        if check.doubts == self._doubts:  # Otherwise the row may have been read before what caused the latest doubt.
            self._checked_at = check.at
            self._renew_trust(now)
        self._drop_removed_items()

    def _renew_trust(self, now: float) -> None:
        """Trust the copy a little longer, unless the last check is too old, or there has been a doubt since."""
        self.trusted_until = min(now + TRUST_AFTER_NEWS, self._checked_at + TRUST_AFTER_CHECK)

    def _drop_removed_items(self) -> None:
        """Free the cached items that the list no longer has."""
        self.cache = {
            (prefix, number): packed
            for (prefix, number), packed in self.cache.items()
            if prefix == self.extent.prefix and number >= self.extent.first
        }
        self._cache_bytes = sum(map(len, self.cache.values()))

    def remember(self, prefix: str, number: int, packed: bytes) -> None:
        """Cache an item. If the cache is full, drop the items that were cached first."""
        cache = self.cache
        if (prefix, number) in cache:
            return
        cache[prefix, number] = packed
        self._cache_bytes += len(packed)
        while len(cache) > CACHE_ITEMS or (self._cache_bytes > CACHE_BYTES and len(cache) > 1):
            oldest = next(iter(cache))
            self._cache_bytes -= len(cache.pop(oldest))


class ListPlace(NamedTuple):
    """The prefix of a list, and the number of the next item to read in it."""

    prefix: str
    number: int


def parse_position(position: object) -> ListPlace | None:
    """Return the place that `ListCursor.position` has described, or None if the value is no such text."""
    match = _POSITION.fullmatch(position) if isinstance(position, str) else None
    if match is None:
        return None
    list_id = match["list_id"]
    return ListPlace(f"l{list_id}:" if list_id else "", int(match["number"]))


def _in_epoch(prefix: str, epoch: int) -> str:
    """Turn a list's prefix into that of its positions, or back. A position of another epoch names no list."""
    return f"l{int(prefix[1:-1], 16) ^ epoch:012x}:" if prefix and epoch else prefix


class ListCursor:
    """One reader's place in a list.

    Attributes:
        extent: The list in which it is.
        number: The number of the next item.
        page: Items that were read from the store for this reader, by number.
    """

    def __init__(self, extent: KnownExtent, after: ListPlace | None, last: int | None, epoch: int = 0) -> None:
        """Start at `after`, or else at the `last` newest items of a freshly checked list, or else at its oldest.

        `epoch` is that of the store; see `stores.epochs`.
        """
        self._epoch = epoch
        self.page: dict[int, bytes] = {}
        self.extent = extent
        self._largest_in_last_page: int | None = None
        if after is not None:
            # `catch_up` moves on from here, and corrects a place that is outdated or made up.
            self.extent = KnownExtent(_in_epoch(after.prefix, epoch))
            self.number = after.number
        elif last is not None:
            self.number = max(extent.first, extent.end - last)
        else:
            self.number = extent.first

    @property
    def position(self) -> str:
        """The place as a text that is safe in a URL. A prefix is the letter ``l``, the list's id and a colon."""
        list_id = _in_epoch(self.extent.prefix, self._epoch)[1:-1]
        return f"{list_id}-{self.number}"

    def catch_up(self, current: KnownExtent) -> int:
        """Move past the items that have been removed, and return how many of them this reader has missed."""
        if current is self.extent:
            return self._skip_to(current.first)

        missed = 0
        self.page = {}
        self._largest_in_last_page = None
        if current.prefix == self.extent.prefix:
            self.number = min(self.number, current.end)  # A position from outside may be beyond the end.
        else:
            missed = self._skip_to(self.extent.end)  # The reader's list is gone.
            if not current.prefix:
                # The place is kept until there is another list. A state that only this node took for expired may
                # turn up again, and its items must not be repeated then.
                return missed
            self.number = 0
        self.extent = current
        return missed + self._skip_to(current.first)

    def _skip_to(self, number: int) -> int:
        """Move forward to an item, unless the place is beyond it already. Return the number of items skipped."""
        skipped = max(number - self.number, 0)
        self.number += skipped
        return skipped

    @property
    def has_unread(self) -> bool:
        """Whether there is an item at the place."""
        return self.number < self.extent.end

    @property
    def page_length(self) -> int:
        """How many of the unread items to read from the store.

        The previous page predicts their size. The list's largest item would not, because it may be long gone, but it
        limits what a wrong prediction can cost.
        """
        expected_bytes = self._largest_in_last_page or self.extent.largest
        likely_to_fit = CACHE_BYTES // expected_bytes
        certain_to_fit = PAGE_BYTES_MAX // self.extent.largest
        fitting = max(min(likely_to_fit, certain_to_fit), 1)
        return min(self.extent.end - self.number, fitting, CACHE_ITEMS)

    def set_page(self, page: dict[int, bytes]) -> None:
        """Keep the items that were read from the store. There must be at least one."""
        self.page = page
        self._largest_in_last_page = max(map(len, page.values()))

    def take(self, copy: ListCopy) -> bytes | None:
        """Return the next item and move past it, or return None if it has to be read from the store."""
        packed = self.page.get(self.number) or copy.cache.get((self.extent.prefix, self.number))
        if packed is not None:
            self.number += 1
            if self.page and self.number not in self.page:
                self.page = {}  # It is used up. Other readers may share it, so it is not changed.
        return packed
