"""Knows which idempotency keys a busy actor has no reply for, without asking the store.

Only the activation that holds a row stores replies in it, and the store keeps only the newest. So once an activation
has stored that many itself, a key that it has not seen has no reply.
"""

from __future__ import annotations

from collections.abc import Iterable

from ...activation.messages.idempotency import REMEMBERED_MAX
from ...stores import Reply
from .savepoint import SHARED_MAX

KEEP_ROUND = 1024
"""The number of replies that an actor stores between two prunings, each of which walks over all that stay."""

_KEPT_MAX = REMEMBERED_MAX + KEEP_ROUND + SHARED_MAX
"""The most replies that a row has. A store may keep the whole of the oldest shared commit."""


class RecentReplies:
    """The hashes of the keys under which one activation has stored replies, in two generations."""

    __slots__ = ("_newer", "_older")

    def __init__(self) -> None:
        """Start without knowing any."""
        self._newer: set[int] = set()
        self._older: set[int] | None = None

    def add(self, replies: Iterable[Reply]) -> None:
        """Note the replies of a committed write."""
        self._newer.update([hash(reply.key) for reply in replies])
        if len(self._newer) >= _KEPT_MAX:
            self._older, self._newer = self._newer, set()

    def rule_out(self, key: str) -> bool:
        """Return whether the row certainly has no reply under a key."""
        return self._older is not None and hash(key) not in self._newer and hash(key) not in self._older
