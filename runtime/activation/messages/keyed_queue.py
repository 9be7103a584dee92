"""A mailbox queue from which any message can be removed in constant time.

It is several times slower than a deque at both ends, so it replaces only a long one that is searched; see `Mailbox`.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from typing import Literal, TypeAlias

from .envelope import Envelope, key_of


class KeyedQueue:
    """Messages in order, by `key_of`, with the methods of a deque that a mailbox uses."""

    def __init__(self, envelopes: Iterable[Envelope]) -> None:
        """Start with these messages."""
        self._envelopes: OrderedDict[object, Envelope] = OrderedDict()
        self._aliases: dict[object, deque[object]] = {}
        """The substitute keys of messages whose key was in use. A peer may send a call again."""
        self.extend(envelopes)

    def __len__(self) -> int:
        """Return the number of messages."""
        return len(self._envelopes)

    def __iter__(self) -> Iterator[Envelope]:
        """Iterate from the head."""
        return iter(self._envelopes.values())

    def __getitem__(self, end: Literal[0, -1]) -> Envelope:
        """Return the first or the last message."""
        return next(reversed(self._envelopes.values()) if end else iter(self))

    def append(self, envelope: Envelope) -> None:
        """Add a message at the tail."""
        key = key_of(envelope)
        if key in self._envelopes or key in self._aliases:
            aliases = self._aliases.setdefault(key, deque())
            aliases.append(key := object())
        self._envelopes[key] = envelope

    def extend(self, envelopes: Iterable[Envelope]) -> None:
        """Add messages at the tail."""
        for envelope in envelopes:
            self.append(envelope)

    def popleft(self) -> Envelope:
        """Remove and return the first message."""
        self.remove(envelope := self[0])
        return envelope

    def remove(self, envelope: Envelope) -> None:
        """Remove the first message that has the key of this one."""
        self.take(key_of(envelope))

    def clear(self) -> None:
        """Remove all messages."""
        self._envelopes.clear()
        self._aliases.clear()

    def has(self, key: object) -> bool:
        """Return whether a message with this key is queued."""
        return key in self._envelopes or key in self._aliases

    def get(self, key: object) -> Envelope | None:
        """Return the first message with this key, if there is one."""
        if key in self._aliases and key not in self._envelopes:
            key = self._aliases[key][0]
        return self._envelopes.get(key)

    def take(self, key: object) -> Envelope | None:
        """Remove and return the first message with this key, if there is one."""
        envelope = self._envelopes.pop(key, None)
        if envelope is None and (aliases := self._aliases.get(key)) is not None:
            envelope = self._envelopes.pop(aliases.popleft())
            if not aliases:
                del self._aliases[key]
        return envelope


Queue: TypeAlias = "deque[Envelope] | KeyedQueue"
