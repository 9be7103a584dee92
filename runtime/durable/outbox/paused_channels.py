"""`PausedChannels`: the channels of a node that wait until their targets' node takes more work for their handler.

A paused channel has no task and makes no calls, so a backlog costs little more than its messages. The channels to one
handler on one node are resumed oldest first, in growing groups, until that node answers `BatchOutcome.HELD` again. They
never wait for a handler to end, so slow or stuck targets do not delay the others.

A channel with messages for several handlers waits in the shortest of their queues, and keeps its order.
"""

import heapq
import itertools
from collections.abc import Callable, Iterator
from contextvars import Context
from typing import TYPE_CHECKING, NamedTuple

from ringcast._timing.clock import monotonic

from ....actors.ref import is_spawned

if TYPE_CHECKING:
    from ...activation.host import Host
    from .channel import OutboxChannel
    from .message import TargetName
    from .target_classes import TargetClasses

INTERVAL = 0.01
GROUP_MAX = 128
"""The seconds between two groups of resumed channels, and the size of the largest group."""

PAUSE = 0.1
"""Seconds without a new call after a node has held one back. It keeps enough batches to stay busy meanwhile."""


class _Destination(NamedTuple):
    """The stored name of a class, the id of a node if that is known, and the name of a handler."""

    class_name: str
    node: str | None
    handler: str


class PausedChannel(NamedTuple):
    """A channel's place in a queue. It sorts by when it was first paused, and `number` breaks ties."""

    since: float
    number: int
    target: TargetName
    resume: Callable[[TargetName], None]
    destination: _Destination


class _DestinationQueue:
    """The paused channels to one destination.

    Attributes:
        destination: The key of this queue.
        heap: Their places.
        vacated: The numbers of the places in the heap whose channels have moved to another queue.
        group_size: How many are resumed next.
        paused_until: The monotonic time before which none is.
    """

    def __init__(self, destination: _Destination) -> None:
        self.destination = destination
        self.heap: list[PausedChannel] = []
        self.vacated: set[int] = set()
        self.group_size = GROUP_MAX
        self.paused_until = 0.0


class PausedChannels:
    """The paused channels of all outboxes on one node."""

    def __init__(self, host: Host, classes: TargetClasses) -> None:
        self._host = host
        self._classes = classes
        self._queues: dict[_Destination, _DestinationQueue] = {}
        self._numbers = itertools.count()

    def would_overtake(self, target: TargetName, channel: OutboxChannel) -> bool:
        """Return whether other channels are paused for each of a channel's next handlers."""
        return bool(self._queues) and self._destination(target, channel) in self._queues

    def add(
        self,
        target: TargetName,
        channel: OutboxChannel,
        resume: Callable[[TargetName], None],
        since: float,
        *,
        was_held: bool,
    ) -> PausedChannel:
        """Call ``resume(target)`` later. `was_held` says that the target's node has just refused a batch."""
        place = PausedChannel(since, next(self._numbers), target, resume, self._destination(target, channel))
        queue = self._insert(place)
        # A pause is never extended, or a steady stream of such answers would keep every channel paused.
        if was_held and not queue.paused_until:
            queue.group_size = 1
            queue.paused_until = monotonic() + PAUSE
        return place

    def promote(self, place: PausedChannel, handler: str) -> PausedChannel:
        """Move a channel to the queue of its new message's handler, if that is shorter. Return its place."""
        destination = place.destination._replace(handler=handler)
        if self._length(destination) >= self._length(place.destination):
            return place
        self._queues[place.destination].vacated.add(place.number)
        new_place = place._replace(number=next(self._numbers), destination=destination)
        self._insert(new_place)
        return new_place

    def describe(self) -> Iterator[tuple[str, int, float]]:
        """Yield the class of each queue, its number of channels, and the monotonic time when the first was paused."""
        for destination, queue in self._queues.items():
            yield destination.class_name, self._length(destination), queue.heap[0].since

    def _insert(self, place: PausedChannel) -> _DestinationQueue:
        queue = self._queues.get(place.destination)
        if queue is None:
            queue = self._queues[place.destination] = _DestinationQueue(place.destination)
            self._host.loop.call_soon(self._resume_group, place.destination, context=Context())
        heapq.heappush(queue.heap, place)
        return queue

    def _length(self, destination: _Destination) -> int:
        queue = self._queues.get(destination)
        return 0 if queue is None else len(queue.heap) - len(queue.vacated)

    def _destination(self, target: TargetName, channel: OutboxChannel) -> _Destination:
        class_name, key = target
        classes = self._host.classes
        actor_class = classes.by_name.get(class_name) or classes.by_name.get(self._classes.wire_name(class_name))
        node = None if actor_class is None or is_spawned(key) else classes.owner_or_none(actor_class, key)
        handlers = channel.next_handlers() or [""]  # An operator may have dropped all its messages.
        destination = min((_Destination(class_name, node, handler) for handler in handlers), key=self._length)
        # The places of a queue share one object, for the garbage collector's sake.
        queue = self._queues.get(destination)
        return destination if queue is None else queue.destination

    def _resume_group(self, destination: _Destination) -> None:
        queue = self._queues[destination]
        if self._host.ended is not None:
            queue.heap.clear()
        if monotonic() >= queue.paused_until:
            queue.paused_until = 0.0
            for _ in range(min(queue.group_size, len(queue.heap))):
                place = heapq.heappop(queue.heap)
                if place.number in queue.vacated:
                    queue.vacated.remove(place.number)
                else:
                    place.resume(place.target)
            queue.group_size = min(2 * queue.group_size, GROUP_MAX)
        if queue.heap:
            delay = max(INTERVAL, queue.paused_until - monotonic())
            self._host.loop.call_later(delay, self._resume_group, destination, context=Context())
        else:
            del self._queues[destination]
