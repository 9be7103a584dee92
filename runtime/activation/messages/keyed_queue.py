"""A mailbox queue from which any message can be removed in constant time.

It is several times slower than a deque at both ends. So a mailbox switches to it only if its queue is long and is
searched, as when many queued calls are cancelled out of order.

Messages are stored by `key_of`. A peer may send a call again, so two can have the same key. The later one is then
stored under an *alias*, a fresh object. The aliases of a key are listed in the order of their messages.
"""

from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from typing import Literal

from .envelope import Envelope, key_of


class KeyedQueue:
    """Messages in order, with the methods of a deque that a mailbox uses, and with lookups by `key_of`."""

    def __init__(self, envelopes: Iterable[Envelope]) -> None:
        self._envelopes: OrderedDict[object, Envelope] = OrderedDict()
        """The messages in order, each by its key or its alias."""
        self._aliases: dict[object, deque[object]] = {}
        """The aliases of the messages whose key was in use, by that key."""
        self.extend(envelopes)

    # ---- as a deque ------------------------------------------------------------------------------

    def __len__(self) -> int:
        return len(self._envelopes)

    def __iter__(self) -> Iterator[Envelope]:
        return iter(self._envelopes.values())

    def __getitem__(self, end: Literal[0, -1]) -> Envelope:
        """Return the first or the last message. No other position is supported."""
        if end == 0:
            return next(iter(self))
        return next(reversed(self._envelopes.values()))

    def append(self, envelope: Envelope) -> None:
        """Add a message at the tail, under an alias if an earlier message has its key."""
        key = key_of(envelope)
        if key in self._envelopes or key in self._aliases:
            alias = object()
            self._aliases.setdefault(key, deque()).append(alias)
            key = alias
        self._envelopes[key] = envelope

    def extend(self, envelopes: Iterable[Envelope]) -> None:
        for envelope in envelopes:
            self.append(envelope)

    def popleft(self) -> Envelope:
        """Remove and return the first message."""
        envelope = self[0]
        self.remove(envelope)
        return envelope

    def remove(self, envelope: Envelope) -> None:
        """Remove the first message that has the key of this one."""
        self.take(key_of(envelope))

    def clear(self) -> None:
        self._envelopes.clear()
        self._aliases.clear()

    # ---- by key ----------------------------------------------------------------------------------

    def has(self, key: object) -> bool:
        """Return whether a message with this key is queued."""
        return key in self._envelopes or key in self._aliases

    def get(self, key: object) -> Envelope | None:
        """Return the first message with this key, if there is one."""
        if key in self._aliases and key not in self._envelopes:  # only duplicates are left
            key = self._aliases[key][0]
        return self._envelopes.get(key)

    def take(self, key: object) -> Envelope | None:
        """Remove and return the first message with this key, if there is one."""
        envelope = self._envelopes.pop(key, None)
        if envelope is not None or key not in self._aliases:
            return envelope
        aliases = self._aliases[key]  # only duplicates are left
        envelope = self._envelopes.pop(aliases.popleft())
        if not aliases:
            del self._aliases[key]
        return envelope


type Queue = deque[Envelope] | KeyedQueue
