"""`ListInbox`: one reader of a followed list, which is what `Node.follow` returns."""

import math
from typing import Any, Self, cast

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, StoreError

from ....actors.actor import ActorType
from ....actors.ref import display, is_spawned, require_ref
from ....actors.stored import Stored, declared_in
from ....actors.topics import Inbox
from ....actors.turn import refuse_between_steps
from ...durable.rows.value_format import ValueFormat
from ...flow.inbox import count_missed
from ...stores.epochs import epoch_of
from ..shared import Shared
from .extents import ListAddress
from .feeds import ListFeed, ListFeeds
from .rules import ListCursor, ListPlace, parse_position


def open_list_inbox(shared: Shared, ref: object, declared: object, after: object, last: object) -> Inbox[Any]:
    """Check the arguments of `Node.follow`, and return its inbox. This reads nothing."""
    target = require_ref(ref, "follow")
    actor = target._actor_type
    if actor is None or not actor.cls.__is_durable__ or is_spawned(target._key):
        raise TypeError(f"follow({ref!r}, …): it takes the ref of a keyed DurableActor whose class is imported here")

    lists = [one for one in declared_in(actor.cls).values() if one.key is None]
    followed = next((one for one in lists if one is declared), None)
    if followed is None:
        raise TypeError(
            f"follow({ref!r}, {declared!r:.100}): it takes a stored_list of the actor's class, "
            f"as in {actor.cls.__qualname__}.history"
        )
    if not followed.is_followed:
        raise TypeError(f"follow({ref!r}, …): declare {followed.name!r} with stored_list(…, followed=True)")

    place = parse_position(after)
    if place is None and after not in (None, ""):
        raise ValueError(f"after={after!r:.100}: it takes the `position` of an earlier reader")
    if last is not None and (type(last) is not int or last < 0):
        raise ValueError(f"last={last!r:.100}: it takes a whole number of items, at least 0")
    return ListInbox[Any](shared, actor, target._key, followed, place, last)


class ListInbox[T](Inbox[T]):
    """Yields the items of a list from the node's feed. Waiting for an item may be cancelled without losing it."""

    # These are set when the inbox is entered.
    _feeds: ListFeeds
    _feed: ListFeed
    _cursor: ListCursor
    _format: ValueFormat

    def __init__(
        self,
        shared: Shared,
        actor: ActorType,
        key: Any,
        declared: Stored[Any],
        after: ListPlace | None,
        last: int | None,
    ) -> None:
        self._shared = shared
        self._actor = actor
        self._key = key
        self._declared = declared
        self._after = after
        self._last = last
        self._what = f"the list {declared.name!r} of {display(actor.name, key)}"
        self._was_entered = False
        self._is_open = False
        self._is_waiting = False

    async def __aenter__(self) -> Self:
        """Find the reader's first item in the store's current state of the list.

        Raises:
            StoreError: If the store has not answered within the node's ``ask_timeout``.
            ConfigError: If the node has no store, or a custom one that cannot read rows without claiming them.
        """
        if self._was_entered:
            raise RuntimeError(f"an inbox of {self._what} can be entered only once: call follow() again")
        shared = self._shared
        refuse_between_steps("follow()")
        shared.require_member(f"following {self._what}")
        self._was_entered = True

        await shared.store.index_store_for(self._actor)  # It opens the store.
        rows = await shared.store.rows_of(self._actor, self._key)
        self._format = shared.durable.collections.format_of(self._declared)
        self._feeds = shared.service(ListFeeds)
        self._feed = self._feeds.add_reader(ListAddress(self._actor, rows, self._declared.name))
        self._is_open = True
        try:
            # The position may come from a node that knows more than this one, so the feed's extent is not enough.
            if not await self._wait_for_check(monotonic() + shared.router.ask_timeout):
                shared.require_member(f"following {self._what}")  # It raises if the node has stopped.
                raise self._unanswered()
            epoch = epoch_of(shared.store.store_id or "")
            self._cursor = ListCursor(self._feed.copy.extent, self._after, self._last, epoch)
            self._catch_up()
        except BaseException:
            await self.__aexit__()
            raise

        self.position = self._cursor.position
        return self

    async def __aexit__(self, *error: object) -> None:
        """Stop reading."""
        if self._is_open:
            self._is_open = False
            self._feeds.remove_reader(self._feed)
            if self._is_waiting:  # Another task is iterating, and must end.
                self._feed.changed()

    async def __anext__(self) -> T:
        """Wait for the next item. The iteration ends when the block ends, or the node stops.

        Raises:
            StoreError: If the item does not load as the list's type. The reader may continue with the next one.
        """
        if not self._was_entered:
            raise RuntimeError(f"{self._what}: read inside `async with node.follow(…) as inbox:`")
        while self._is_reading:
            feed = self._feed
            cursor = self._cursor
            self._catch_up()
            if not cursor.has_unread:
                await self._wait_for_change()
            elif monotonic() >= feed.copy.trusted_until:  # The item may be erased, and the announcement lost.
                await self._wait_for_check()
            elif (packed := cursor.take(feed.copy)) is not None:
                self.position = cursor.position
                return self._unpacked(packed)
            else:
                await self._read_page()
        raise StopAsyncIteration

    @property
    def _is_reading(self) -> bool:
        return self._is_open and self._feeds.host.ended is None

    def _catch_up(self) -> None:
        """Skip the items that were removed before this reader has reached them, and count them."""
        missed = self._cursor.catch_up(self._feed.copy.extent)
        if missed:
            count_missed(self, missed)

    async def _wait_for_change(self, deadline: float = math.inf) -> None:
        self._is_waiting = True
        try:
            await self._feed.changed.wait(deadline)
        finally:
            self._is_waiting = False

    async def _wait_for_check(self, deadline: float = math.inf) -> bool:
        """Request a new check of the list, and wait until it has succeeded. One in progress may be outdated already.

        Return False if the inbox is closed, the node stops, or the monotonic `deadline` passes first.
        """
        wanted = self._feeds.request_check(self._feed)
        while self._feed.last_check < wanted:
            if not self._is_reading or monotonic() >= deadline:
                return False
            await self._wait_for_change(deadline)
        return True

    async def _read_page(self) -> None:
        """Give the cursor its next items from the store. If they are gone, find out where the list continues."""
        cursor = self._cursor
        extent = cursor.extent
        number = cursor.number
        page = await self._feeds.read_page(self._feed, cursor)
        if page is None or cursor.extent is not extent:  # The store has failed, or the list was replaced meanwhile.
            return
        if number in page:
            cursor.set_page(page)
            return

        # Almost always the item was removed, and the announcement of that has not arrived yet.
        if not await self._wait_for_check():
            return
        self._catch_up()
        if cursor.extent is self._feed.copy.extent is extent and cursor.number == number:
            # The row still lists the item, so it was deleted behind the actor's back. Reading again would never end.
            cursor.number += 1
            count_missed(self, 1)

    def _unpacked(self, packed: bytes) -> T:
        try:
            return cast(T, self._format.unpack_item(packed))
        except StoreError as error:
            what = f"an item in {self._what} does not load, and stays in the store: {error.args[0]}"
            raise StoreError(what, certainty=NOT_SENT, node=self._feeds.host.node_id) from error

    def _unanswered(self) -> StoreError:
        """Return the error for a reader that cannot start, because no check has succeeded in time."""
        why = "the store has not answered in time" if self._feed.error is None else self._feed.error.args[0]
        node = self._feeds.host.node_id
        error = StoreError(f"{self._what} cannot be followed: {why}. Try again", certainty=NOT_SENT, node=node)
        error.is_transient = True
        return error
