"""`RecentReplies`: knows which idempotency keys a busy actor has no stored reply for, without asking the store.

Only the activation that holds a row stores replies in it, and the store retains only the newest. So once an activation
has stored that many itself, a key that it has not seen has no reply. That saves a read for each new call.
"""

from __future__ import annotations

from collections.abc import Iterable

from ...activation.messages.idempotency import REMEMBERED_MAX
from ...stores import Reply
from .savepoint import SHARED_MAX

PRUNE_EVERY = 1024
"""The number of replies that an actor stores between two prunings, each of which walks over all that stay."""

_STORED_MAX = REMEMBERED_MAX + PRUNE_EVERY + SHARED_MAX
"""The most replies that a row has. A pruning may leave the whole of the oldest shared commit."""


class RecentReplies:
    """The hashes of the keys under which one activation has stored replies.

    They are in two generations. When the newer is as large as a row can be, it replaces the older. So memory is
    bounded, and from the first replacement on the two together cover every reply in the row.
    """

    __slots__ = ("_newer", "_older")

    def __init__(self) -> None:
        self._newer: set[int] = set()
        self._older: set[int] | None = None
        """None while the row may still have replies of earlier activations."""

    def add(self, replies: Iterable[Reply]) -> None:
        """Record the replies of a committed write."""
        self._newer.update([hash(reply.key) for reply in replies])
        if len(self._newer) >= _STORED_MAX:
            self._older = self._newer
            self._newer = set()

    def rules_out(self, key: str) -> bool:
        """Return whether the row certainly has no reply under a key. A collision of hashes only costs a read."""
        return self._older is not None and hash(key) not in self._newer and hash(key) not in self._older
