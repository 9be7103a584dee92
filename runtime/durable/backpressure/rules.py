"""How much stored work is admitted, and in which order. Nothing here does I/O."""

from __future__ import annotations

import math
from collections import OrderedDict
from collections.abc import Hashable, Iterator
from typing import Generic, TypeVar

T = TypeVar("T")

LOAD_MAX = 128
"""The load at which a class's work is held. It is enough to fill the store's batches and to keep a pool busy."""

EXTRA_LEAST = 16
EXTRA_MAX = 1024
"""The least and the most work that is admitted beyond the limit after a round without progress."""

PROGRESS = 1 / 8
"""A round has made progress if this fraction of `LOAD_MAX` has left the load, by finishing or by going to sleep."""

QUEUEING = 1.25
"""A turn has queued for its connection if it took this many times as long as the quickest."""


class LoadLimit:
    """The limit on one class's load.

    A fixed limit could deadlock: the admitted workflows may be polling a table for the result of work that is held. So
    extra work is admitted while nothing finishes. In a *round*, the pool serves the whole load once. If it has all come
    back, the load may double, so that the polls cost about as much as starting the work for which they wait.

    Workflows with many steps look the same until the first of them ends. Their load therefore depends on the number of
    their steps, but not on the size of the backlog.

    Attributes:
        load: The pieces of work that are waiting for the store or for a connection.
    """

    def __init__(self) -> None:
        self.load = 0
        self._extra = 0
        """The admissions that are left regardless of the limit."""
        self._left_in_round = LOAD_MAX
        self._load_without_progress = 0
        """The load, plus the work that has left it in this round."""
        self._may_double = True
        self._load_at_review = 0
        self._has_had_room = False

    @property
    def room(self) -> int:
        """How much more work may be admitted."""
        return max(LOAD_MAX - self.load, self._extra)

    def admit(self) -> None:
        """Count a piece of work for which there was room."""
        if self._extra:
            self._extra -= 1
        else:
            self._has_had_room = True
        self._load_without_progress += 1

    def served(self, *, has_time_to_spare: bool) -> None:
        """Count a turn that has got a connection, and whether it could have waited much longer."""
        self._may_double = self._may_double and has_time_to_spare
        self._left_in_round -= 1
        if self._left_in_round:
            return
        if self._load_without_progress - self.load < PROGRESS * LOAD_MAX:
            self._extra = min(self.load, EXTRA_MAX if self._may_double else EXTRA_LEAST)
        else:
            self._extra = 0
        self._begin_round()

    def reset(self) -> None:
        """Return to the usual limit, and begin to observe the load."""
        self._extra = 0
        self._begin_round()
        self._begin_period()

    def review(self) -> None:
        """Admit one piece at a standstill, in which no round ends. Call this regularly while work is held."""
        if not self._has_had_room and self.load >= self._load_at_review:
            self._extra = max(self._extra, 1)
        self._begin_period()

    def _begin_round(self) -> None:
        self._left_in_round = max(self.load + self._extra, LOAD_MAX)
        self._load_without_progress = self.load
        self._may_double = True

    def _begin_period(self) -> None:
        self._load_at_review = self.load
        self._has_had_room = False


class ConnectWindow:
    """How many more stored turns may ask a pool at once, because they wait for the network and not for each other.

    Without it, a pool that opens or checks a connection for each transaction would stay almost unused. As in TCP Vegas,
    the window grows for as long as that does not lengthen the wait.
    """

    def __init__(self) -> None:
        self.size = 0
        self._quickest = math.inf

    def connected(self, seconds: float) -> None:
        """Record how long the pool has taken to give out a connection."""
        self._quickest = min(self._quickest, seconds)
        if seconds < QUEUEING * self._quickest:
            self.size = min(self.size + 1, LOAD_MAX)
        else:
            self.size = max(self.size - 1, 0)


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
