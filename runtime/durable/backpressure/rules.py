"""How much stored work is admitted, and in which order. Nothing here does I/O."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Hashable, Iterator
from typing import Generic, TypeVar

T = TypeVar("T")

LOAD_MAX = 128
"""The load at which a class's work is held. It is enough to fill the store's batches and to keep a pool busy."""

EXTRA_PER_ROUND = 16
"""How much more is admitted each time that the whole load has been served once, and has all come back."""


class LoadLimit:
    """The limit on one class's load.

    A fixed limit could deadlock: the admitted workflows may be polling a table for the result of work that is held. So
    the limit rises slowly while nothing finishes. It never rises while the load is falling, however slowly.

    Attributes:
        load: The pieces of work that are waiting for the store or for a connection.
    """

    def __init__(self) -> None:
        self.load = 0
        self._extra = 0
        self._load_at_review = 0
        self._served_since_review = 0
        self._has_had_room = False

    @property
    def room(self) -> int:
        """How much more work may be admitted. It is negative if the load is above the limit."""
        return LOAD_MAX + self._extra - self.load

    def begin_wait(self) -> None:
        """Add a piece of work to the load."""
        self.load += 1

    def end_wait(self) -> None:
        """Remove a piece of work from the load. A workflow comes back with its next step."""
        self.load -= 1
        self._served_since_review += 1
        if self.room > 0:
            self._has_had_room = True

    def reset(self) -> None:
        """Return to the usual limit, and begin a period of observation."""
        self._extra = 0
        self._begin_period()

    def review(self) -> None:
        """Adjust the limit. Call this at regular intervals while work is held."""
        if self._has_had_room or self.room > 0 or self.load < self._load_at_review:
            self._extra = max(self._extra - 1, 0)
        else:
            trickle = 1 + EXTRA_PER_ROUND * self._served_since_review // self.load
            self._extra = self.load + trickle - LOAD_MAX
        self._begin_period()

    def _begin_period(self) -> None:
        self._load_at_review = self.load
        self._served_since_review = 0
        self._has_had_room = False


class FairQueue(Generic[T]):
    """A queue that serves its groups round-robin, and the items of each group in order."""

    def __init__(self) -> None:
        self._groups: OrderedDict[Hashable, OrderedDict[T, None]] = OrderedDict()
        self._group_of: dict[T, Hashable] = {}

    def __len__(self) -> int:
        return len(self._group_of)

    def __iter__(self) -> Iterator[T]:
        """Iterate over the items in their order of arrival."""
        return iter(self._group_of)

    def add(self, group: Hashable, item: T) -> None:
        """Put an item, which must not be in the queue, at the end of its group."""
        self._groups.setdefault(group, OrderedDict())[item] = None
        self._group_of[item] = group

    def discard(self, item: T) -> None:
        """Remove an item if it is in the queue."""
        if item in self._group_of:
            group = self._group_of.pop(item)
            del self._groups[group][item]
            if not self._groups[group]:
                del self._groups[group]

    def pop(self) -> T:
        """Remove and return the next item. The queue must not be empty."""
        group, items = next(iter(self._groups.items()))
        self._groups.move_to_end(group)
        item = next(iter(items))
        self.discard(item)
        return item
