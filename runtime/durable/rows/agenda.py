"""A priority queue of keys by time, whose entries can be moved and removed."""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Container
from typing import Any, TypeVar

K = TypeVar("K")

_sequence = itertools.count()
"""Breaks ties between equal times, so that keys are never compared."""

# Positions in a heap entry. It is a list, because it must be mutable and quick to compare.
_TIME = 0
_KEY = 2


class Agenda(dict[K, list[Any]]):
    """Maps each key to its heap entry ``[time, sequence number, key]``. Change it only with the methods below.

    A removed entry loses its key, and stays in the heap until it comes first or such entries are the majority.
    """

    __slots__ = ("_heap",)

    _heap: list[list[Any]]
    """Created by the first `put`, because most agendas stay empty."""

    def put(self, key: K, time: float) -> None:
        """Add a key or change its time. Keys with equal times keep their order."""
        if key in self and self[key][_TIME] == time:
            return
        self.discard(key)
        if not self:
            self._heap = []
        entry = [time, next(_sequence), key]
        self[key] = entry
        heapq.heappush(self._heap, entry)

    def discard(self, key: K) -> None:
        """Remove a key if it is present."""
        entry = self.pop(key, None)
        if entry is None:
            return
        entry[_KEY] = None
        if len(self._heap) > 2 * len(self) + 16:  # Most entries are removed ones, and the heap is not tiny.
            self._heap = list(self.values())
            heapq.heapify(self._heap)

    def earliest(self) -> float:
        """Return the earliest time, or infinity if there is no key."""
        if not self:
            return math.inf
        while self._heap[0][_KEY] is None:
            heapq.heappop(self._heap)
        time: float = self._heap[0][_TIME]
        return time

    def earliest_except(self, excluded: Container[K]) -> float:
        """Return the earliest time of the keys that are not excluded, or infinity if there is none."""
        earliest = math.inf
        positions = [0] if self else []
        while positions:
            position = positions.pop()
            if position >= len(self._heap):
                continue
            time, _, key = self._heap[position]
            if key is None or key in excluded:
                first_child = 2 * position + 1
                positions += (first_child, first_child + 1)
            else:  # No entry below this one in the heap is earlier.
                earliest = min(earliest, time)
        return earliest

    def take(self, now: float) -> K | None:
        """Remove and return the earliest key if its time has come."""
        if self.earliest() > now:
            return None
        key: K = heapq.heappop(self._heap)[_KEY]
        del self[key]
        return key
