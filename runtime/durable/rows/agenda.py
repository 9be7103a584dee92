"""A priority queue of keys by time, whose entries can be moved and removed.

Each actor with a reminder has an agenda, and an entry in one of the node's. So an agenda gives the garbage collector
little to visit: its entries are tuples of numbers, which the collector stops tracking, and a small one has no heap.
"""

import heapq
import itertools
import math
from collections.abc import Container

_Entry = tuple[float, int]
"""A time, and a sequence number that keeps equal times in order."""

_sequence = itertools.count()

SCANNED_MAX = 8
"""The most keys for which an agenda needs no heap, because it looks at all of them."""


class Agenda[K](dict[K, _Entry]):
    """Maps each key to its entry. Change it only with the methods below.

    A removed entry stays in the heap until it comes first or such entries are the majority. It does not keep its key.
    """

    __slots__ = ("_heap", "_keys")

    def __init__(self) -> None:
        self._heap: list[_Entry] | None = None
        self._keys: dict[_Entry, K]
        """The key of each entry that was not removed. It is used only while there is a heap."""

    def time_of(self, key: K) -> float:
        """Return the time of a key that is present."""
        time, _ = self[key]
        return time

    def put(self, key: K, time: float) -> None:
        """Add a key or change its time. Keys with equal times keep their order."""
        if key in self and self.time_of(key) == time:
            return
        self.discard(key)
        entry = (time, next(_sequence))
        self[key] = entry
        if self._heap is not None:
            self._keys[entry] = key
            heapq.heappush(self._heap, entry)
        elif len(self) > SCANNED_MAX:
            self._keys = {its_entry: its_key for its_key, its_entry in self.items()}
            self._heap = sorted(self._keys)

    def discard(self, key: K) -> None:
        """Remove a key if it is present."""
        entry = self.pop(key, None)
        if entry is None or self._heap is None:
            return
        del self._keys[entry]
        if len(self._heap) > 2 * len(self) + 16:  # Most entries are removed ones, and the heap is not tiny.
            self._heap = list(self._keys)
            heapq.heapify(self._heap)

    def earliest(self) -> float:
        """Return the earliest time, or infinity if there is no key."""
        return self.time_of(self._first()) if self else math.inf

    def earliest_except(self, excluded: Container[K]) -> float:
        """Return the earliest time of the keys that are not excluded, or infinity if there is none."""
        heap = self._heap
        if heap is None:
            return min((time for key, (time, _) in self.items() if key not in excluded), default=math.inf)
        earliest = math.inf
        positions = [0]
        while positions:
            position = positions.pop()
            if position >= len(heap):
                continue
            entry = heap[position]
            if entry not in self._keys or self._keys[entry] in excluded:
                first_child = 2 * position + 1
                positions += (first_child, first_child + 1)
            else:  # No entry below this one in the heap is earlier.
                time, _ = entry
                earliest = min(earliest, time)
        return earliest

    def take(self, now: float) -> K | None:
        """Remove and return the earliest key if its time has come."""
        if not self:
            return None
        key = self._first()
        if self.time_of(key) > now:
            return None
        self.discard(key)
        return key

    def _first(self) -> K:
        """Return the earliest key. There must be one."""
        heap = self._heap
        if heap is None:
            return min(self, key=self.__getitem__)
        while heap[0] not in self._keys:
            heapq.heappop(heap)
        return self._keys[heap[0]]
