"""`RecentReplies`: knows the idempotency keys under which a busy actor has stored replies, without asking the store.

A reply stays until it expires, however many follow. Only the activation that holds a row stores replies in it. So once
an activation is busy, it lists the row's keys, and adds its own from then on. That has two uses:

* A key that is not among them has no reply, which saves a read for each new call. The keys are kept in a Bloom filter,
  whose false positives only cost that read.
* The keys of each client are counted, so that a client cannot fill the store through one actor.

The keys are listed again now and then, which forgets those that have expired.

References:
    Bloom. "Space/time trade-offs in hash coding with allowable errors". CACM 1970.
"""

import contextlib
import re
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

from ringcast.errors import StoreError

from ...stores import Reply

if TYPE_CHECKING:
    from ..access.scan import Scan
    from .cell import TransactionalCell

BUSY_FROM = 4096
"""The replies that an activation stores before it lists the keys."""

CLIENT_KEYS_MAX = 100_000
"""The most unexpired replies that one actor stores for one client, or for all users of a node's HTTP gateway."""

LIST_EVERY = 3600.0
"""Seconds after which the keys are listed again."""

_CLOCK_EVERY = 64
"""The replies between two looks at the wall clock, which is slow to read."""

_FILTER_BITS = 22
_FILTER_MASK = (1 << _FILTER_BITS) - 1
_LISTED_MAX = 1_000_000
"""The filter has 512 KiB. With this many keys, every seventh new one looks known, and no more are listed."""

_CLIENT = re.compile(r'[^ ]+ ("client [^:]*:|"http |(?!"))')
"""The start of a `reply_key` that comes from outside the cluster. The group is the same for all keys of one client.

A key that is so long that only its digest is stored may be anybody's. All of those count as one more client's.
"""


class RecentReplies:
    """The keys of one claimed row."""

    __slots__ = ("_keys", "_listed_at", "_stored")

    def __init__(self) -> None:
        self._stored = 0
        self._keys: _KeyFilter | None = None
        """None until the activation is busy."""
        self._listed_at = 0.0

    def add(self, cell: TransactionalCell, replies: Sequence[Reply]) -> None:
        """Record the replies of a committed write."""
        if self._keys is not None:
            self._keys.add([reply.key for reply in replies])
        self._stored += len(replies)
        if self._keys is None or self._stored % _CLOCK_EVERY < len(replies):
            self._list_if_due(cell)

    def rules_out(self, key: str) -> bool:
        """Return whether the row certainly has no reply under a key."""
        return self._keys is not None and self._keys.is_complete and key not in self._keys

    def has_room_for(self, cell: TransactionalCell, key: str) -> bool:
        """Return False if a new key is that of a client which has used up its share."""
        if self._keys is None or not self._keys.by_client or (client := _CLIENT.match(key)) is None:
            return True
        self._list_if_due(cell)
        return self._keys.by_client[client[1]] < CLIENT_KEYS_MAX

    def _list_if_due(self, cell: TransactionalCell) -> None:
        if self._stored < BUSY_FROM:
            return
        now = cell.host.wall_clock.now()  # Replies expire by this clock.
        if abs(now - self._listed_at) < LIST_EVERY:
            return
        self._listed_at = now
        # The listing has all that was committed until now, and `add` sees to the rest.
        self._keys = _KeyFilter()
        pages = cell.store.reply_keys(cell.row.name)
        if pages is not None:
            cell.host.background(self._keys.fill(pages))


class _KeyFilter:
    """A set of keys that may take an absent one for present, and the number of keys that each client has in it."""

    __slots__ = ("_bits", "by_client", "is_complete")

    def __init__(self) -> None:
        self._bits = bytearray(1 << _FILTER_BITS - 3)
        self.by_client: Counter[str] = Counter()
        self.is_complete = False

    async def fill(self, pages: Scan[str]) -> None:
        """Add the stored keys. If they are too many or the store fails, the filter stays incomplete."""
        count = 0
        with contextlib.suppress(StoreError):
            async for page in pages:
                self.add(page)
                count += len(page)
                if count > _LISTED_MAX:
                    return
            self.is_complete = True

    def add(self, keys: Iterable[str]) -> None:
        bits = self._bits
        for key in keys:
            for bit in _bits_of(key):
                bits[bit >> 3] |= 1 << (bit & 7)
            if (client := _CLIENT.match(key)) is not None:
                self.by_client[client[1]] += 1

    def __contains__(self, key: str) -> bool:
        first, second = _bits_of(key)
        return bool(self._bits[first >> 3] >> (first & 7) & self._bits[second >> 3] >> (second & 7) & 1)


def _bits_of(key: str) -> tuple[int, int]:
    number = hash(key)
    return number & _FILTER_MASK, number >> _FILTER_BITS & _FILTER_MASK
