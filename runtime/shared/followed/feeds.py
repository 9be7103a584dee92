"""Keeps a node's feeds up to date: applies their announcements, schedules their checks, and reads their pages.

A gap between announcements shows in the items' numbers, but a lost *last* announcement does not. So all feeds are
checked regularly, and more often when a loss is likely: after a new view, and after a save that got no answer.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Collection, Sequence
from itertools import islice
from typing import Any

from ringcast._timing.clock import monotonic
from ringcast.errors import RingcastError, StoreError

from ....discovery.member import View
from ...durable.rows.row_items import Extent
from ...flow.wakeup import Signal
from ..shared import Shared, SharedObjectService
from ..topics.topics import LiveInbox, LiveTopic
from .announcements import ListAnnouncement, topic_of_list
from .extents import ExtentReader, ListAddress
from .rules import CACHE_ITEMS, ListCopy, ListCursor, ListPlace

CHECK_INTERVAL = 25.0
"""Seconds between the regular checks. It is below `TRUST_AFTER_CHECK`, so that live readers do not wait for them."""

RECHECK_PAUSES = (0.5, 1.0, 2.0, 4.0, 8.0)
"""Seconds between the checks for a write in doubt, which may reach the store long after its node has given up."""

RETRY = 0.5
"""Seconds before a failed read or subscription is repeated."""

CHECKS_AT_ONCE = 100
"""The most feeds whose rows are read in one request."""


class ListFeed:
    """One followed list on one node, for as long as it has readers there.

    Attributes:
        topic: The name of the topic of its announcements.
        row: The name of the row in which the last check has found the list.
        copy: What this node knows of the list: its extent, its recent items, and for how long it trusts them.
        checks_begun: The number of checks that have begun.
        last_check: The number of the last one that has succeeded.
        error: Why the last one has failed, if it has.
        changed: Fires after each announcement and check, and when a reader leaves or the node stops.
        listening: The task that holds the subscription to the topic.
        rechecking: The task that repeats the check after an unanswered save.
        page_reads: The reads of pages that are in progress, by their first item. Readers at one place share a read.
    """

    def __init__(self, address: ListAddress, topic: str) -> None:
        self.address = address
        self.topic = topic
        self.row = address.rows[0]
        self.copy = ListCopy()
        self.readers = 0
        self.checks_begun = 0
        self.last_check = 0
        self.error: StoreError | None = None
        self.changed = Signal()
        self.listening: asyncio.Task[None] | None = None
        self.rechecking: asyncio.Task[None] | None = None
        self.page_reads: dict[ListPlace, PageRead] = {}


class PageRead:
    """One read of a list's items from the store. `items` has them by number once `task` is done, unless it failed."""

    task: asyncio.Task[None]
    items: dict[int, bytes] | None = None


class ListFeeds(SharedObjectService):
    """The lists that one node follows."""

    name = "followed_lists"

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared)
        self._store = shared.store
        self._extents = ExtentReader(shared.durable)
        self._feeds: dict[str, ListFeed] = {}
        """By the names of their topics."""
        self._to_check: dict[ListFeed, None] = {}
        self._check_requested = Signal()
        self._rechecking_all: asyncio.Task[None] | None = None
        self.host.background(self._check_requested_feeds())
        self.host.background(self._request_regular_checks())

    # ---- readers ---------------------------------------------------------------------------------

    def add_reader(self, address: ListAddress) -> ListFeed:
        """Count another reader of a list, and return its feed. The first reader starts the feed."""
        topic = topic_of_list(address.rows[0], address.name)
        feed = self._feeds.get(topic)
        if feed is None:
            feed = self._feeds[topic] = ListFeed(address, topic)
            feed.listening = self.host.background(self._listen(feed))
        feed.readers += 1
        return feed

    def remove_reader(self, feed: ListFeed) -> None:
        """Undo `add_reader`. The last reader ends the feed."""
        feed.readers -= 1
        if feed.readers:
            return
        del self._feeds[feed.topic]
        self._to_check.pop(feed, None)
        for task in (feed.listening, feed.rechecking):
            if task is not None:
                task.cancel()
        # A cancelled task keeps its traceback, whose frames refer back to the feed.
        feed.listening = None
        feed.rechecking = None

    # ---- announcements ---------------------------------------------------------------------------

    async def _listen(self, feed: ListFeed) -> None:
        """Hold the subscription to a feed's announcements until this task is cancelled."""
        while True:
            with contextlib.suppress(RingcastError):  # The topic's owner is unavailable.
                async with AnnouncementInbox(self, feed):
                    self.request_check(feed)  # for the commits before the subscription
                    await asyncio.Event().wait()  # Nobody sets it: the inbox applies announcements as they arrive.
            # Without a subscription, only checks find new items, so there is one for each failed attempt.
            self.request_check(feed)
            await asyncio.sleep(RETRY)

    def take_announcement(self, feed: ListFeed, announcement: ListAnnouncement) -> None:
        """Apply an announcement to its feed, and request the checks that it calls for."""
        if announcement.extent is None:  # A save got no answer, so it may have been committed, or may still be.
            feed.copy.doubt()
            if feed.rechecking is not None:
                feed.rechecking.cancel()
            feed.rechecking = self.host.background(self._check_repeatedly([feed]))
        elif feed.copy.take_announcement(announcement.extent, announcement.new_items, monotonic()):
            feed.changed()
        else:
            self.request_check(feed)

    # ---- checks ----------------------------------------------------------------------------------

    def request_check(self, feed: ListFeed) -> int:
        """Have a feed checked soon, and return the number of that check. It begins after this call."""
        if feed.readers:
            self._to_check[feed] = None
            self._check_requested()
        return feed.checks_begun + 1

    async def _request_regular_checks(self) -> None:
        while True:
            await asyncio.sleep(CHECK_INTERVAL)
            for feed in self._feeds.values():
                self.request_check(feed)

    async def _check_repeatedly(self, feeds: Collection[ListFeed]) -> None:
        """Have some feeds checked now, and again after each of the `RECHECK_PAUSES`."""
        for pause in (0.0, *RECHECK_PAUSES):
            await asyncio.sleep(pause)
            for feed in feeds:
                self.request_check(feed)

    async def _check_requested_feeds(self) -> None:
        """Do all checks in this one task, so that no older result can replace a newer one."""
        while True:
            while not self._to_check:
                await self._check_requested.wait()
            feeds = list(islice(self._to_check, CHECKS_AT_ONCE))
            for feed in feeds:
                del self._to_check[feed]
            try:
                await self._check(feeds)
            except StoreError as error:
                for feed in feeds:
                    self._retry_check(feed, error)
                await asyncio.sleep(RETRY)

    async def _check(self, feeds: Sequence[ListFeed]) -> None:
        """Read the rows of some feeds in one request, and apply their extents. Raise `StoreError` if that fails."""
        checks = [feed.copy.begin_check(monotonic()) for feed in feeds]
        for feed in feeds:
            feed.checks_begun += 1
        rows = await self._extents.read_rows([feed.address for feed in feeds])

        for feed, check, row in zip(feeds, checks, rows, strict=True):
            try:
                extent = await self._extents.extent_in(row, feed.address)
            except StoreError as error:  # One damaged row must not hold up the other feeds.
                self._retry_check(feed, error)
                continue
            if row is not None:
                feed.row = row.id
            feed.copy.finish_check(check, extent, monotonic())
            feed.last_check = feed.checks_begun
            feed.error = None
            feed.changed()

    def _retry_check(self, feed: ListFeed, error: StoreError) -> None:
        """Repeat a failed check after a pause, and keep its error for a reader that times out while starting."""
        feed.error = error
        self.host.loop.call_later(RETRY, self.request_check, feed)

    # ---- pages -----------------------------------------------------------------------------------

    async def read_page(self, feed: ListFeed, cursor: ListCursor) -> dict[int, bytes] | None:
        """Return the stored items from a reader's place on, by number. Return None if the store has failed."""
        start = ListPlace(cursor.extent.prefix, cursor.number)
        read = feed.page_reads.get(start)
        if read is None:
            read = feed.page_reads[start] = PageRead()
            read.task = self.host.background(self._fill_page(read, feed, start, cursor.page_length))
        await asyncio.wait([read.task])  # Unlike `await`, this does not cancel the shared task with its caller.
        return read.items

    async def _fill_page(self, read: PageRead, feed: ListFeed, start: ListPlace, length: int) -> None:
        """Read up to `length` items into `read`, and cache those that are near the end of the list."""
        key_before = Extent(start.prefix).key(start.number - 1)
        try:
            stored = await self._store.items(feed.row, key_before, length)
        except StoreError:
            await asyncio.sleep(RETRY)  # The readers try again as soon as this task is done.
            return
        finally:
            del feed.page_reads[start]

        # If items were removed meanwhile, the store has read on into the row's other collections.
        of_this_list = [(key, packed) for key, packed in stored if key.startswith(start.prefix)]
        read.items = {int(key.removeprefix(start.prefix), 16): packed for key, packed in of_this_list}
        for number, packed in read.items.items():
            # Old items stay out, so that a reader who is far behind does not evict what the others need.
            if number >= feed.copy.extent.end - CACHE_ITEMS:
                feed.copy.remember(start.prefix, number, packed)

    # ---- the node --------------------------------------------------------------------------------

    def view_changed(self, view: View) -> None:
        """Check all feeds when the cluster's membership changes.

        A lost node may not have announced its last commits, and this node may have missed some while it was lost.
        """
        if self._rechecking_all is not None:
            self._rechecking_all.cancel()
        self._rechecking_all = self.host.background(self._check_repeatedly(self._feeds.values()))

    def stop(self, why: str) -> None:
        """Wake the readers, which then end."""
        for feed in self._feeds.values():
            feed.changed()

    def snapshot(self) -> list[dict[str, Any]]:
        """Return the number of readers of each list, such as ``Room.history``, for the node's usage report.

        The actors of one class are counted together, because their keys may be personal data.
        """
        readers = Counter[str]()
        for feed in self._feeds.values():
            readers[f"{feed.address.actor.name}.{feed.address.name}"] += feed.readers
        return [{"name": name, "readers": count} for name, count in readers.items()]


class AnnouncementInbox(LiveInbox[bytes]):
    """A subscription that hands each message straight to its feed. It buffers nothing, and nobody iterates over it."""

    def __init__(self, feeds: ListFeeds, feed: ListFeed) -> None:
        super().__init__(LiveTopic(feeds.shared, feed.topic, bytes), CACHE_ITEMS, "drop")
        self._feeds = feeds
        self._feed = feed

    def put(self, messages: Sequence[bytes]) -> None:
        """Apply announcements."""
        for packed in messages:
            self._feeds.take_announcement(self._feed, ListAnnouncement.unpack(packed))

    def miss(self, count: int) -> None:
        """Make up for announcements that the topic has lost."""
        if count:
            self._feed.copy.doubt()
            self._feeds.request_check(self._feed)
