"""Lists and drops *orphaned* messages: those in the store whose sender is not active on any node.

That happens if the sender's state does not load, if no member hosts its class, or if it was spawned and has ended.

One member answers for the whole cluster. It reads the rows that have work left and whose outbox no member has open. It
claims a row only to change it, because a claim would fence a sender that is just starting.
"""

import asyncio
import os
from collections.abc import Callable, Collection, Sequence
from itertools import batched
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import CodecError, ConfigError, RingcastError, StoreError

from ....actors.ref import display, is_spawned
from ...activation.placement.traits import traits_of
from ...stores import Claim, Write
from ...transport import rpc
from ..access import scan
from ..outbox.crash_counts import crash_count_key
from ..outbox.message import MESSAGE_PREFIX, OutboxMessage, message_key
from ..reminders.reminder_pages import ReminderPages
from ..rows.reminder_table import Reminder
from ..rows.row_format import REMINDERS_PART, pages_of, split_head
from ..rows.row_items import AFTER_PARKED, AT_ONCE, OUTBOX, RUNS, RowItems
from ..rows.row_names import actor_of_row

if TYPE_CHECKING:
    from ...activation.host import Host
    from ..access.node_store import NodeStore

TIMEOUT = 1.5
"""Seconds for the search; less than the command's default timeout."""

STALL_TIMEOUT = 6.0
"""Seconds for each step of a search that has no overall time limit."""

PEER_TIMEOUT = 0.5
"""Seconds to wait for a member to say which senders are active there."""

PAGE = 500
"""Rows per query."""

CONCURRENT_READS = 8
"""How many senders' messages are read at a time."""


class _Sender(NamedTuple):
    """The actor to which a row belongs."""

    class_name: str
    key: Any

    @classmethod
    def of_row(cls, row: str) -> _Sender:
        actor = actor_of_row(row)
        assert actor is not None, "the search has left out other rows"
        return cls(*actor)

    def __str__(self) -> str:
        return display(self.class_name, self.key)


class OrphanedMessages:
    """The orphaned messages, for one request of an operator. There are none until `search` has been called.

    Attributes:
        errors: What could not be done, in sentences for the operator.
    """

    def __init__(self, host: Host, store: NodeStore) -> None:
        self.errors: list[str] = []
        self._host = host
        self._store = store
        self._messages_by_row: dict[str, list[OutboxMessage]] = {}
        """Each sender's messages, oldest first, without their arguments."""

    # ---- searching ---------------------------------------------------------------------------------

    async def search(self, *, has_time_limit: bool) -> None:
        """Find the messages. After a failure or a timeout, keep those found so far, and add to `errors`.

        Each failed run adds a row to read, so a complete search can take long. Without a time limit, it gives up only
        if it makes no progress.
        """
        seconds = TIMEOUT if has_time_limit else STALL_TIMEOUT

        def on_progress() -> None:
            if not has_time_limit and not timeout.expired():
                timeout.reschedule(self._host.loop.time() + seconds)

        try:
            async with asyncio.timeout(seconds) as timeout:
                await self._search(on_progress)
        except (StoreError, ConfigError, CodecError, TimeoutError) as error:
            reason = str(error) or f"it took more than {seconds} s; try again"
            self.errors.append(f"the search of the store for messages of inactive senders is incomplete: {reason}")

    async def _search(self, on_progress: Callable[[], None]) -> None:
        store = await self._store.opened()
        # A row with unsent messages is due `AT_ONCE`.
        async for page in scan.due_rows(store, AT_ONCE + 1, AFTER_PARKED, PAGE):
            rows = await self._inactive_among([row for _, row in page if _is_inspectable(row)])
            on_progress()
            for some in batched(rows, CONCURRENT_READS, strict=False):
                await self._search_rows(some)
                on_progress()

    async def _search_rows(self, rows: Sequence[str]) -> None:
        outboxes = await asyncio.gather(*map(self._read_messages, rows))
        found = {row: messages for row, messages in zip(rows, outboxes, strict=True) if messages}
        for row in await self._inactive_among(list(found)):  # A sender may have started during the read.
            self._messages_by_row[row] = found[row]

    async def _read_messages(self, row: str) -> list[OutboxMessage]:
        messages: list[OutboxMessage] = []
        async for page in scan.items(self._store, row, MESSAGE_PREFIX):
            for item in page:
                message = OutboxMessage.from_item(item, self._store.codec)
                messages.append(message._replace(packed=b""))  # The arguments may be large, and are not shown.
        return messages

    async def _inactive_among(self, rows: list[str]) -> list[str]:
        """Return those of some rows whose outbox no member has open."""
        if not rows:
            return []
        answers = await asyncio.gather(*(self._active_on(node, rows) for node in self._host.members))
        active = {row for answer in answers for row in answer}
        return [row for row in rows if row not in active]

    async def _active_on(self, node: str, rows: list[str]) -> list[str]:
        """Return the rows whose outbox a member has open. If it does not answer, return all that it could have."""
        try:
            async with asyncio.timeout(PEER_TIMEOUT):
                active: list[str] = await self._store.call(node, rpc.SENDERS(rows))
                return active
        except RingcastError, TimeoutError:
            return [row for row in rows if self._may_run_on(node, _Sender.of_row(row))]

    def _may_run_on(self, node: str, sender: _Sender) -> bool:
        if is_spawned(sender.key):
            return True
        classes = self._host.classes
        if not classes.is_known(sender.class_name):
            return False
        return classes.owner_or_none(classes.named(sender.class_name), sender.key) == node

    # ---- listing -----------------------------------------------------------------------------------

    def describe(self) -> list[dict[str, Any]]:
        """Describe the messages as `Outbox.describe_stuck` does. All of them are stuck, since nothing delivers them."""
        descriptions: list[dict[str, Any]] = []
        for row, messages in self._messages_by_row.items():
            sender = _Sender.of_row(row)
            reason = self._why_undelivered(sender)
            fields = {"actor": str(sender), "tries": 0, "waiting": 1, "is_stranded": True}
            for message in messages:
                descriptions.append(message.describe() | fields | {"error": message.error or reason})
        return descriptions

    def _why_undelivered(self, sender: _Sender) -> str:
        if is_spawned(sender.key):
            return "its sender has ended; spawn it again under the same name"
        if not self._is_hosted(sender):
            return (
                "no member hosts the class of its sender; start a node that does, "
                "unless the class belongs to another cluster on this store"
            )
        return "its sender is not active; if this persists, check the log for why it does not start"

    def _is_hosted(self, sender: _Sender) -> bool:
        return any(sender.class_name in member.hosts for member in self._host.members.values())

    # ---- dropping ----------------------------------------------------------------------------------

    async def retry_or_drop(self, ids: Collection[str] | None, *, is_retry: bool) -> list[str]:
        """Drop the messages with these ids, or all dead-lettered ones for None, and return their ids.

        A retry only adds to `errors`, because it takes an active sender to deliver a message.
        """
        dropped: list[str] = []
        for row, messages in self._messages_by_row.items():
            sender = _Sender.of_row(row)
            selected = self._select(sender, messages, ids)
            if not selected:
                continue
            if is_retry:
                self.errors.append(
                    f"{sender} is not active, so its messages cannot be delivered; "
                    "retry them once it is running again, or drop them"
                )
                continue
            try:
                dropped += await self._drop(row, selected)
            except (StoreError, CodecError) as error:
                self.errors.append(f"{sender}: {error}; try again")
        return dropped

    def _select(
        self, sender: _Sender, messages: list[OutboxMessage], ids: Collection[str] | None
    ) -> list[OutboxMessage]:
        if ids is not None:
            return [message for message in messages if message.id in ids]
        if not self._is_hosted(sender):  # They may belong to another cluster, so the operator must name them.
            return []
        return [message for message in messages if message.error is not None]

    async def _drop(self, row: str, messages: list[OutboxMessage]) -> list[str]:
        """Delete messages and return their ids. The state's bytes and schema stay as they are, so it need not load."""
        view = self._host.view
        assert view is not None, "a view has named this node as the one that answers"
        claimed = await self._store.item_store().claim(Claim(row, view.lineage, view.number, self._host.node_id))
        if claimed is None:
            self.errors.append(f"{_Sender.of_row(row)}: the cluster's membership has changed meanwhile; try again")
            return []
        state, head = split_head(claimed.payload)
        items = RowItems(self._store, row, head)
        outbox = items.committed.get(OUTBOX)
        if outbox is None:
            return []

        # Some may have been delivered between the search and the claim.
        messages_by_key = {message_key(outbox.prefix, message.number): message for message in messages}
        dropped: list[str] = []
        deletions: list[tuple[str, None]] = []
        for key in await self._store.find_items(row, list(messages_by_key)):
            message = messages_by_key[key]
            dropped.append(message.id)
            deletions.append((key, None))
            deletions.append((crash_count_key(message.number), None))
        items.resize(OUTBOX, outbox._replace(end=outbox.end - len(dropped)))

        has_work = items.has_work or RUNS in items.extents
        due = AT_ONCE if has_work else await self._earliest_reminder(row, state)
        payload = items.payload(state)
        write = Write(row, claimed.ver, os.urandom(16), claimed.schema, payload, due, items=tuple(deletions))
        await self._store.write(write)
        return dropped

    async def _earliest_reminder(self, row: str, payload: bytes | None) -> float | None:
        """Return the due time of a row that has no work but its reminders, as `Reminders.add_to` would store it."""
        if payload is None or is_spawned(_Sender.of_row(row).key):
            return None
        codec = self._store.codec
        try:
            reminders = codec.unpack_stored(payload, for_migration=True)[REMINDERS_PART]
            paged = pages_of(payload)
            if paged is not None:
                async for _, page in ReminderPages(paged.prefix).stored(self._store.item_store(), row):
                    reminders += codec.unpack_stored(page, for_migration=True)
            return min((Reminder.from_parts(parts).due for parts in reminders), default=None)
        except CodecError, TypeError, ValueError:
            return AT_ONCE  # The row stays due until code that can read it has activated the actor.


def _is_inspectable(row: str) -> bool:
    """Return whether a row belongs to an actor that operators may inspect."""
    actor = actor_of_row(row)
    if actor is None:
        return False
    class_name, _ = actor
    return traits_of(class_name).is_inspectable
