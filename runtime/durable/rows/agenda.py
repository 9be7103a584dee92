"""A priority queue of keys by time, whose entries can be moved and removed."""

from __future__ import annotations

import heapq
import itertools
import math
from collections.abc import Container
from typing import Any, TypeVar

K = TypeVar("K")

_sequence = itertools.count()


class Agenda(dict[K, list[Any]]):
    """Maps each key to its heap entry ``[time, sequence number, key]``. Change it only with the methods below.

    A removed entry loses its key, and stays in the heap until it comes first or such entries are the majority.
    """

    __slots__ = ("_heap",)

    _heap: list[list[Any]]
    """Created by the first `put`, because most agendas stay empty."""

    def put(self, key: K, time: float) -> None:
        """Add a key or change its time. Keys with equal times keep their order."""
        if key in self and self[key][0] == time:
            return
        self.discard(key)
        if not self:
            self._heap = []
        entry = self[key] = [time, next(_sequence), key]
        heapq.heappush(self._heap, entry)

    def discard(self, key: K) -> None:
        """Remove a key if it is present."""
        if (entry := self.pop(key, None)) is not None:
            entry[2] = None
            if len(self._heap) > 2 * len(self) + 16:
                self._heap = list(self.values())
                heapq.heapify(self._heap)

    def earliest(self) -> float:
        """Return the earliest time, or infinity if there is no key."""
        if not self:
            return math.inf
        while self._heap[0][2] is None:
            heapq.heappop(self._heap)
        time: float = self._heap[0][0]
        return time

    def earliest_except(self, excluded: Container[K]) -> float:
        """Return the earliest time of the other keys. Only the heap's entries above them are visited."""
        time = math.inf
        places = [0] if self else []
        while places:
            if (place := places.pop()) < len(self._heap):
                its_time, _, key = self._heap[place]
                if key is None or key in excluded:
                    places += 2 * place + 1, 2 * place + 2
                else:
                    time = min(time, its_time)
        return time

    def take(self, now: float) -> K | None:
        """Remove and return the earliest key if its time has come."""
        if self.earliest() > now:
            return None
        key: K = heapq.heappop(self._heap)[2]
        del self[key]
        return key
