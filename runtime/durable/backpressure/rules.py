"""How much stored work is admitted, and in which order. Nothing here does I/O."""

import math
from collections import Counter, OrderedDict
from collections.abc import Hashable, Iterable, Iterator

LOAD_MAX = 128
"""The load at which a class's work is held. It is enough to fill the store's batches and to keep a pool busy."""

WORKFLOW_WEIGHT = 4
"""How many pieces of work a workflow counts as. It needs several times the CPU time of a message.

All admitted work shares the store's batches, and so wakes in one iteration of the event loop, for which the host's own
requests must wait. A greater weight shortens that iteration, but the smaller batches lower the rate.
"""

HANDLER_SHARE = 1 / 4
"""A handler that causes less than this fraction of `LOAD_MAX` is not held with the rest of its class."""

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
        load: The pieces of work that are waiting for the store, for a connection or for the event loop.
        workflows: How many of those pieces are workflows.
    """

    def __init__(self) -> None:
        self.load = 0
        self.workflows = 0
        self._extra = 0
        """The admissions that are left regardless of the limit."""
        self._left_in_round = LOAD_MAX
        self._load_without_progress = 0
        """The load, plus the work that has left it in this round."""
        self._ahead = 0
        self._previously_ahead = 0
        """The work that has gone ahead in this round, and in the one before."""
        self._may_double = True
        self._load_at_review = 0
        self._has_had_room = False

    @property
    def room(self) -> int:
        """How much more work may be admitted."""
        free = LOAD_MAX - self.load - (WORKFLOW_WEIGHT - 1) * self.workflows
        # While workflows are running, the next work is probably workflows too, so fewer pieces fit.
        return max(math.ceil(free / WORKFLOW_WEIGHT) if self.workflows else free, self._extra)

    def admit(self) -> None:
        """Count a piece of work for which there was room."""
        if self._extra:
            self._extra -= 1
        else:
            self._has_had_room = True
        self._load_without_progress += 1

    def admit_ahead(self) -> None:
        """Count a piece of work that goes ahead without room.

        A new flow of such work adds load, which must not hide the backlog's progress. A steady one finishes as fast as
        it comes, which must not pass for that progress. So only the increase since the last round counts.
        """
        self._ahead += 1
        if self._ahead > self._previously_ahead:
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
        self._previously_ahead = self._ahead
        self._ahead = 0
        self._may_double = True

    def _begin_period(self) -> None:
        self._load_at_review = self.load
        self._has_had_room = False


class HandlerLoads:
    """How much of a class's load each handler causes.

    A message may cause load under another name: an approval needs no connection, but the workflow that it wakes does.
    If only the workflow counted, any number of approvals would go ahead. So the handler for which a held actor was
    admitted remains a *cause* of that actor's load, until the actor has had none for a while.
    """

    def __init__(self) -> None:
        self._loads: Counter[str | None] = Counter()
        self._causes: dict[Hashable, str] = {}
        self._older_causes: dict[Hashable, str] = {}

    def room(self, handler: str) -> int:
        """Return how much of a handler's work may go ahead. It is negative by the load that is too much for that."""
        return math.ceil(HANDLER_SHARE * LOAD_MAX) - self._loads[handler]

    def add(self, handlers: Iterable[str | None], amount: int) -> None:
        """Change the load of some handlers. None stands for an unknown one."""
        for handler in handlers:
            self._loads[handler] += amount

    def note_cause(self, key: Hashable, handler: str) -> None:
        """Have the coming load of the actor with this key count towards a handler."""
        self._causes[key] = handler

    def cause_of(self, key: Hashable) -> str | None:
        """Return the handler that was recently noted for an actor, if any."""
        return self._causes.get(key) or self._older_causes.get(key)

    def forget_old_causes(self) -> None:
        """Forget the causes that were noted before the previous call."""
        self._older_causes = self._causes
        self._causes = {}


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


class FairQueue[T]:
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

    def first_of(self, group: Hashable) -> T | None:
        """Return the oldest item of a group, or None if it has none."""
        return next(iter(self._groups.get(group, ())), None)

    def size_of(self, group: Hashable) -> int:
        """Return the number of a group's items."""
        return len(self._groups.get(group, ()))

    def pop(self) -> T:
        """Remove and return the next item. The queue must not be empty."""
        group, items = next(iter(self._groups.items()))
        self._groups.move_to_end(group)
        item = next(iter(items))
        self.discard(item)
        return item
