"""Sends the announcements of followed lists from the node of their actor. A turn never waits for this."""

import contextlib
import hashlib
from typing import NamedTuple

from ringcast.errors import RingcastError

from ...durable.rows.row_items import Extent, decode, encode
from ..shared import Shared, SharedObjectService
from ..topics.topics import LIST_TOPICS, Topics
from .rules import CACHE_BYTES, CACHE_ITEMS, KnownExtent


def topic_of_list(row: str, name: str) -> str:
    """Return the name of the topic for a list's announcements. It does not reveal the actor's key."""
    digest = hashlib.blake2b(ascii((row, name)).encode(), digest_size=16)
    return LIST_TOPICS + digest.hexdigest()


class ListAnnouncement(NamedTuple):
    """What a write has done to a list.

    Attributes:
        extent: The list after the write, or None if it is not known whether the write was committed.
        new_items: The last items of that extent.
    """

    extent: KnownExtent | None
    new_items: list[bytes]

    @classmethod
    def unpack(cls, packed: bytes) -> ListAnnouncement:
        """Decode a message of `ListAnnouncer`. A later release may append further parts."""
        extent_fields, new_items, *_ = decode(packed)
        return cls(None if extent_fields is None else KnownExtent(*extent_fields), new_items)


class ListAnnouncer(SharedObjectService):
    """Implements `ListAnnouncing` for one node."""

    name = "list_announcer"

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared)
        self._topics = shared.service(Topics)
        self._waiting: dict[str, bytes] = {}
        """The latest announcement for each topic that cannot take one yet."""

    def committed(self, row: str, name: str, extent: Extent | None, new_items: list[bytes]) -> None:
        """Announce a list's new extent, which ends with `new_items`. None means that the list is empty now."""
        if len(new_items) > CACHE_ITEMS or sum(map(len, new_items)) > CACHE_BYTES:
            new_items = []  # No feed could cache them, so readers get them from the store.
        self._send(topic_of_list(row, name), encode([extent or Extent(prefix=""), new_items]))

    def unanswered(self, row: str, name: str) -> None:
        """Announce that a write may have changed a list, or may still do so."""
        self._send(topic_of_list(row, name), encode([None, []]))

    def _send(self, topic: str, packed: bytes) -> None:
        """Publish at once if possible, or else in the background."""
        if topic in self._waiting:
            # Only the latest is kept, so that nothing piles up. Readers fill the gap from the store.
            self._waiting[topic] = packed
        elif self.host.ended is None and not self._topics.try_publish(topic, packed):
            self._waiting[topic] = packed
            self.host.background(self._publish_waiting(topic))

    async def _publish_waiting(self, topic: str) -> None:
        """Publish a topic's waiting announcement, and then any that has replaced it meanwhile."""
        published = None
        while self._waiting[topic] is not published:
            published = self._waiting[topic]
            with contextlib.suppress(RingcastError):  # The readers' next check makes up for it.
                await self._topics.publish(topic, published)
        del self._waiting[topic]


def open_announcer(shared: Shared) -> ListAnnouncer:
    """Return the running node's announcer. The durable layer may not import it, and gets it through the catalog."""
    return shared.service(ListAnnouncer)
