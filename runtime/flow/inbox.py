"""The buffer of one subscriber to a topic, on a node or a client.

Messages wait in packed form, shared by all inboxes, and each reader decodes its own copy.
"""

import asyncio
import sys
from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Collection, Sequence
from typing import Any, Self

from ringcast.errors import NOT_SENT, CodecError, MailboxFull
from ringcast.logger import get_logger

from ...actors.topics import Inbox, Topic, WhenFull
from .wakeup import Signal

GRACE_TICKS = 8
"""Iterations of the event loop within which the reader of a full inbox must take a message, or count as slow."""


class BufferedInbox[T](Inbox[T]):
    """An inbox that is filled with `put`."""

    def __init__(self, topic: Topic[T], buffer: int, when_full: WhenFull) -> None:
        self.topic = topic
        self.buffer = buffer
        self.when_full = when_full
        self.packed: deque[bytes] = deque()
        self.is_slow = False
        """Whether the reader has fallen behind, and has not caught up since."""
        self.is_open = False
        self.arrived = Signal()
        self.on_room: Callable[[], None] | None = None
        self._unpack: Callable[[bytes], Any]
        self._was_entered = self._has_warned = False
        self._error: BaseException | None = None

    @abstractmethod
    async def _attach(self) -> None:
        """Subscribe, and set `_unpack`."""

    @abstractmethod
    def _detach(self) -> None:
        """Unsubscribe, also if `_attach` has not finished."""

    async def __aenter__(self) -> Self:
        """Subscribe."""
        if self._was_entered:
            raise RuntimeError(
                f"an inbox of topic {self.topic.name!r} can be entered only once: call subscribe() again"
            )
        self._was_entered = self.is_open = True
        try:
            await self._attach()
        except BaseException:
            self.end()
            raise
        return self

    async def __aexit__(self, *error: object) -> None:
        """Unsubscribe and discard the unread messages."""
        self.packed.clear()
        self.end()

    def end(self, error: BaseException | None = None) -> None:
        """Unsubscribe. The reader gets the buffered messages, and then `error` or the end of the iteration."""
        if self.is_open:
            self.is_open = False
            self._error = error
            self._detach()
            self.arrived()

    def put(self, messages: Sequence[bytes]) -> None:
        """Add messages, applying `when_full` to those that do not fit."""
        if not self.is_open:
            return
        packed = self.packed
        packed.extend(messages)
        self.arrived()
        excess = len(packed) - self.buffer
        if excess <= 0 or self.when_full == "wait":
            return
        remove = packed.popleft if self.when_full == "drop" else packed.pop
        for _ in range(excess):
            remove()
        self.miss(excess)
        if self.when_full == "end":
            what = f"a subscriber of topic {self.topic.name!r} fell more than {self.buffer} messages behind"
            self.end(MailboxFull(f"{what}: read faster, or raise subscribe(buffer=…)", certainty=NOT_SENT))

    def miss(self, count: int) -> None:
        """Count messages that the reader will not get. If `on_missed` raises, the reader gets that error."""
        try:
            count_missed(self, count)
        except Exception as error:  # This may run in the publisher's task, or in the node's.
            self.end(error)

    def skip(self, error: Exception) -> None:
        """Count a message that cannot be read, and log the first of them."""
        if not self._has_warned:
            self._has_warned = True
            warn_of_unreadable(self.topic.name, error)
        self.miss(1)

    async def __anext__(self) -> T:
        """Wait for the next message."""
        packed = self.packed
        topic = self.topic
        while True:
            while packed:
                if self.on_room is not None:
                    self.on_room()
                try:
                    message: T = self._unpack(packed.popleft())
                except CodecError as error:
                    self.skip(error)
                    continue
                if isinstance(message, topic._classes):
                    return message
                self.skip(topic._wrong_type(message))
            if not self._was_entered:
                raise RuntimeError(f"topic {topic.name!r}: read inside `async with topic.subscribe() as inbox:`")
            if not self.is_open:
                raise self._error or StopAsyncIteration
            self.is_slow = False
            await self.arrived.wait()


def count_missed(inbox: Inbox[Any], count: int) -> None:
    """Add to an inbox's `missed`, and call its `on_missed`, which may raise."""
    inbox.missed += count
    if count and inbox.on_missed is not None:
        inbox.on_missed(count)


def warn_of_unreadable(source: str, error: Exception) -> None:
    """Log that a subscriber of `source` skips a value that does not decode, or has the wrong type."""
    get_logger("ringcast").warning("a subscriber skips messages that it cannot read", topic=source, error=str(error))


def room_in(inboxes: Collection[BufferedInbox[Any]]) -> int:
    """Return how many messages fit into all the inboxes whose readers keep up."""
    room = sys.maxsize
    for inbox in inboxes:
        if not inbox.is_slow and (its := inbox.buffer - len(inbox.packed)) < room:
            room = its
    return room


async def let_readers_run(inboxes: Collection[BufferedInbox[Any]]) -> None:
    """Yield to the readers of full inboxes, so that a burst overruns only those that wait for something else."""
    full = {one: one.packed[0] for one in inboxes if not one.is_slow and len(one.packed) >= one.buffer}
    for _ in range(GRACE_TICKS):
        await asyncio.sleep(0)
        full = {one: head for one, head in full.items() if len(one.packed) >= one.buffer and one.packed[0] is head}
        if not full:
            return
    for inbox in full:
        inbox.is_slow = True
