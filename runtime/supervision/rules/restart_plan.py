"""`RestartPlan`: which children a supervisor is going to stop, and then to start.

A supervisor may have 100,000 children, and one event must not block the event loop. So both lists are sorted and are
searched by bisection, and a child that no longer needs its step stays in its list until it is reached and skipped.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Collection, Iterator
from itertools import islice

from .child_record import ChildRecord

BATCH_MAX = 16
"""The most children that follow the first one in a batch of stops or starts."""


class RestartPlan:
    """The planned stops and starts of one supervisor. In both lists, the last child is the next.

    Attributes:
        stops: The children to stop, in start order. So they stop in reverse start order.
        starts: The children to start, in reverse start order. So they start in start order.
    """

    __slots__ = ("starts", "stops")

    def __init__(self) -> None:
        self.stops: list[ChildRecord] = []
        self.starts: list[ChildRecord] = []

    def add_stop(self, child: ChildRecord) -> None:
        """Plan to stop a child in its turn, unless that is planned already."""
        _insert(self.stops, child, _rank)

    def add_start(self, child: ChildRecord) -> None:
        """Plan to start a child in its turn, unless that is planned already."""
        _insert(self.starts, child, _reverse_rank)

    def will_stop(self, child: ChildRecord) -> bool:
        """Return whether a child's stop is planned."""
        index = bisect_left(self.stops, child.rank, key=_rank)
        return index < len(self.stops) and self.stops[index] is child

    def upcoming_stops(self) -> list[ChildRecord]:
        """Return the next few children to stop, in that order."""
        return self.stops[: -BATCH_MAX - 1 : -1]

    def upcoming_starts(self) -> list[ChildRecord]:
        """Return the next few children to start, in that order."""
        return self.starts[: -BATCH_MAX - 1 : -1]

    def restart_from(self, first_rank: int, last_to_first: Iterator[ChildRecord], count: int) -> None:
        """Plan to stop and then start all children from a rank on. The earlier ones keep their plans.

        Args:
            first_rank: The rank of the first child that restarts.
            last_to_first: All children, in reverse start order.
            count: Their number, at least 1.
        """
        # A Python loop over all children would block for too long. So double the group until it reaches back far
        # enough, and cut off the surplus.
        group = [next(last_to_first)]
        while group[-1].rank > first_rank and len(group) < count:
            group += islice(last_to_first, len(group))
        del group[bisect_right(group, -first_rank, key=_reverse_rank) :]

        del self.stops[bisect_left(self.stops, first_rank, key=_rank) :]
        self.stops += reversed(group)
        group += self.starts[bisect_right(self.starts, -first_rank, key=_reverse_rank) :]
        self.starts = group


def first_in_start_order(children: Collection[ChildRecord]) -> ChildRecord:
    """Return the child that starts before the others."""
    return min(children, key=_rank)


def _insert(children: list[ChildRecord], child: ChildRecord, key: Callable[[ChildRecord], int]) -> None:
    """Put a child into a list that is sorted by `key`, unless it is there."""
    index = bisect_left(children, key(child), key=key)
    if index == len(children) or children[index] is not child:
        children.insert(index, child)


def _rank(child: ChildRecord) -> int:
    return child.rank


def _reverse_rank(child: ChildRecord) -> int:
    return -child.rank
