"""`PausedChannels`: the channels of a node that wait until their targets' node takes more work of that class.

A paused channel has no task and makes no calls, so a backlog costs little more than its messages. The channels to one
class on one node are resumed oldest first, in growing groups, until that node answers `BatchOutcome.HELD` again. They
never wait for a handler to end, so slow or stuck targets do not delay the others.
"""

from __future__ import annotations

import heapq
import itertools
from collections.abc import Callable, Iterator
from contextvars import Context
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic

from ....actors.ref import is_spawned

if TYPE_CHECKING:
    from ...activation.host import Host
    from .message import TargetName
    from .target_classes import TargetClasses

INTERVAL = 0.01
GROUP_MAX = 128
"""The seconds between two groups of resumed channels, and the size of the largest group."""

PAUSE = 0.1
"""Seconds without a new call after a node has held one back. It keeps enough batches to stay busy meanwhile."""

_Destination = tuple[str, str | None]
"""The stored name of a class, and the id of a node if that is known."""


class _DestinationQueue:
    """The paused channels to one destination.

    Attributes:
        heap: For each, when it was first paused, a number that breaks ties, its target, and what resumes it.
        group_size: How many are resumed next.
        paused_until: The monotonic time before which none is.
    """

    def __init__(self) -> None:
        self.heap: list[tuple[float, int, TargetName, Callable[[TargetName], None]]] = []
        self.group_size = GROUP_MAX
        self.paused_until = 0.0


class PausedChannels:
    """The paused channels of all outboxes on one node."""

    def __init__(self, host: Host, classes: TargetClasses) -> None:
        self._host = host
        self._classes = classes
        self._queues: dict[_Destination, _DestinationQueue] = {}
        self._numbers = itertools.count()

    def has_queue_for(self, target: TargetName) -> bool:
        """Return whether a new channel to a target would overtake paused ones."""
        return bool(self._queues) and self._destination(target) in self._queues

    def add(self, target: TargetName, resume: Callable[[TargetName], None], since: float, *, was_held: bool) -> None:
        """Call ``resume(target)`` later. `was_held` says that the target's node has just refused a batch."""
        destination = self._destination(target)
        queue = self._queues.get(destination)
        if queue is None:
            queue = self._queues[destination] = _DestinationQueue()
            self._host.loop.call_soon(self._resume_group, destination, context=Context())
        heapq.heappush(queue.heap, (since, next(self._numbers), target, resume))
        # A pause is never extended, or a steady stream of such answers would keep every channel paused.
        if was_held and not queue.paused_until:
            queue.group_size = 1
            queue.paused_until = monotonic() + PAUSE

    def describe(self) -> Iterator[tuple[str, int, float]]:
        """Yield the class of each queue, its number of channels, and the monotonic time when the first was paused."""
        for (class_name, _), queue in self._queues.items():
            yield class_name, len(queue.heap), queue.heap[0][0]

    def _destination(self, target: TargetName) -> _Destination:
        class_name, key = target
        classes = self._host.classes
        actor_class = classes.by_name.get(class_name) or classes.by_name.get(self._classes.wire_name(class_name))
        if actor_class is None or is_spawned(key):
            return class_name, None
        return class_name, classes.owner_or_none(actor_class, key)

    def _resume_group(self, destination: _Destination) -> None:
        queue = self._queues[destination]
        if self._host.ended is not None:
            queue.heap.clear()
        if monotonic() >= queue.paused_until:
            queue.paused_until = 0.0
            for _ in range(min(queue.group_size, len(queue.heap))):
                _, _, target, resume = heapq.heappop(queue.heap)
                resume(target)
            queue.group_size = min(2 * queue.group_size, GROUP_MAX)
        if queue.heap:
            delay = max(INTERVAL, queue.paused_until - monotonic())
            self._host.loop.call_later(delay, self._resume_group, destination, context=Context())
        else:
            del self._queues[destination]
