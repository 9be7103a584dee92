"""Finds a message in a long mailbox queue without scanning it each time.

The queue is a plain deque that the message path appends to and pops from, and no index is maintained there. A search
builds one, and later searches bring it up to date from the two ends of the queue. It is dropped after `KEEP` seconds.
"""

from __future__ import annotations

import asyncio
from bisect import bisect_left, insort
from collections import OrderedDict, deque
from itertools import islice, takewhile
from typing import TYPE_CHECKING

from .envelope import Envelope, key_of
from .keyed_queue import KeyedQueue, Queue

if TYPE_CHECKING:
    from .mailbox import Mailbox

HEAD = 8
"""The number of messages at the head that are compared directly. Calls mostly expire in order."""
LONG = 5000
"""The length above which removing from the middle of a deque takes longer than the rest of a cancellation."""
KEEP = 1.0
"""Seconds for which an index is kept. It holds on to the messages that have left the queue since the last search."""


class QueueIndex:
    """The positions of the messages in one queue.

    Messages get consecutive serial numbers. A position is the distance from the head's serial number, less the
    messages that were taken out in between.
    """

    def __init__(self, queue: deque[Envelope]) -> None:
        """Create an index that the first search fills."""
        self._queue = queue
        self._entries: OrderedDict[int, tuple[int, Envelope]] = OrderedDict()
        """The serial number and the message, by the message's identity, in queue order."""
        self._by_key: dict[object, list[tuple[int, Envelope]]] = {}
        """A key has several messages if a peer has sent a call again."""
        self._taken: list[int] = []
        self._count = 0

    def find(self, key: object) -> tuple[int, Envelope] | None:
        """Return the position and the message with this `key_of`, if queued. The queue must not be empty."""
        self._update()
        if len(self._entries) != len(self._queue):  # other code has removed messages from the middle
            self._entries.clear()
            self._by_key.clear()
            self._update()
        if key not in self._by_key:
            return None
        serial, envelope = self._by_key[key][0]
        head = self._entries[id(self._queue[0])][0]
        return serial - head - (bisect_left(self._taken, serial) - bisect_left(self._taken, head)), envelope

    def taken(self, envelope: Envelope) -> None:
        """Record that a message was taken out of the queue."""
        if (entry := self._entries.pop(id(envelope), None)) is not None:
            insort(self._taken, entry[0])
            self._forget(entry)

    def _update(self) -> None:
        entries, head = self._entries, id(self._queue[0])
        while entries and next(iter(entries)) != head:
            self._forget(entries.popitem(last=False)[1])
        new = list(takewhile(lambda envelope: id(envelope) not in entries, reversed(self._queue)))
        for envelope in reversed(new):
            self._count += 1
            entry = entries[id(envelope)] = self._count, envelope
            self._by_key.setdefault(key_of(envelope), []).append(entry)

    def _forget(self, entry: tuple[int, Envelope]) -> None:
        key = key_of(entry[1])
        if others := [one for one in self._by_key.pop(key, ()) if one is not entry]:
            self._by_key[key] = others


class QueueSearch:
    """Searches the mailbox queues of one node."""

    def __init__(self) -> None:
        """Start with no indexes."""
        self._indexes: dict[int, QueueIndex] = {}

    def holds(self, queue: Queue, key: object) -> bool:
        """Return whether the message with this `key_of` is queued."""
        return queue.has(key) if isinstance(queue, KeyedQueue) else self.find(queue, key) is not None

    def withdraw(self, mailbox: Mailbox, key: object) -> Envelope | None:
        """Remove and return the message with this `key_of`, if queued.

        A very long deque is replaced by a `KeyedQueue` until the mailbox is empty. A suspended drain finds its deque
        empty, and starts again. A drain that is on the stack may be counting its deque, which therefore stays.
        """
        queue = mailbox.queue
        if isinstance(queue, deque) and len(queue) > LONG and key not in map(key_of, islice(queue, HEAD)):
            is_draining = mailbox.task is not None and mailbox.task is asyncio.current_task()
            if not is_draining:
                mailbox.queue = KeyedQueue(queue)
                queue.clear()
                queue = mailbox.queue
        if queue is None:
            return None
        return queue.take(key) if isinstance(queue, KeyedQueue) else self.take(queue, key)

    def find(self, queue: deque[Envelope], key: object) -> tuple[int, Envelope] | None:
        """Return the position and the message with this `key_of`, if queued."""
        for position, envelope in enumerate(islice(queue, HEAD)):
            if key_of(envelope) == key:
                return position, envelope
        if len(queue) <= HEAD:
            return None
        index = self._indexes.get(id(queue))
        if index is None:
            index = self._indexes[id(queue)] = QueueIndex(queue)
            asyncio.get_running_loop().call_later(KEEP, self._indexes.pop, id(queue))
        return index.find(key)

    def take(self, queue: deque[Envelope], key: object) -> Envelope | None:
        """Remove and return the message with this `key_of`, if the queue has it."""
        found = self.find(queue, key)
        if found is None:
            return None
        position, envelope = found
        del queue[position]
        if (index := self._indexes.get(id(queue))) is not None:
            index.taken(envelope)
        return envelope

    def promote(self, queue: Queue, method: str) -> bool:
        """Move the calls of one method to the head of the queue, in order; return whether there are any."""
        first = [envelope for envelope in queue if envelope[0].name == method]
        if first:
            rest = [envelope for envelope in queue if envelope[0].name != method]
            queue.clear()
            queue.extend(first + rest)
            if isinstance(queue, deque) and id(queue) in self._indexes:
                self._indexes[id(queue)] = QueueIndex(queue)
        return bool(first)
