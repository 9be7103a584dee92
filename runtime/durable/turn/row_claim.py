"""An activation's claim on its row: takes it, builds the writes, and knows whether the claim still holds.

The version at the claim becomes the actor's epoch. After a failed write:

* If it was certainly not applied and the claim still holds, the call fails and the activation continues.
* If it was fenced or its outcome is unknown, the claim is *stale*. The next message claims the row again, which fences
  any write still in flight and reads the actual state.
"""

from __future__ import annotations

import os
from collections.abc import Awaitable
from typing import TYPE_CHECKING

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, CodecError, StaleActivation, StoreError

from ....actors.stored import declared_in
from ...activation.idempotency import REMEMBERED_MAX
from ...activation.tracer import NO_SPAN
from ...stores import Claimed, Reply, Write, Written
from ..retention.rules import SPAN
from ..rows.reminder_table import NO_REMINDERS
from ..rows.row_format import is_only_head, split_head, with_reminders
from ..rows.row_items import AT_ONCE, OUTBOX, RESERVED, RUNS, RowItems
from .recent_replies import KEEP_ROUND, RecentReplies

if TYPE_CHECKING:
    from ..durable_cell import DurableCell
    from ..indexes.own_entries import OwnEntries

ItemChanges = tuple[tuple[str, bytes | None], ...]
"""See `Write.items`."""

VIEW_WAIT = 1.0
"""Seconds to wait for a newer view when the row was claimed under one."""

REPAIRS_LOST_MAX = 3
"""How often a row is claimed again at once because the build of an index has repaired it first."""


class RowClaim:
    """The row of one cell.

    Attributes:
        name: The row's name in the store.
        version: The row's version as of the claim or the last write.
        is_claiming: Whether the store is being asked for the row.
        is_stale: Whether another activation may own the row, or its content is unknown.
        is_stored: Whether the row has a state. An initial state is not stored.
        is_new: Whether the row had never been written when it was claimed.
        has_span: Whether this activation has stored its class's ``expire_after``.
    """

    __slots__ = (
        "_cell",
        "_entries",
        "_operation",
        "_payload",
        "_plain_name",
        "_recent",
        "_replies_since_prune",
        "has_span",
        "is_claiming",
        "is_new",
        "is_stale",
        "is_stored",
        "name",
        "version",
    )

    def __init__(self, cell: DurableCell) -> None:
        """Start without a claim."""
        self._cell = cell
        self.name = self._plain_name = cell.store.row_of(cell.kind.actor, cell.key)
        self.version = self._operation = 0
        self._entries: OwnEntries | None = None
        """The row's index entries, if its class has an index."""
        self.is_claiming = self.is_stale = self.is_stored = self.is_new = self.has_span = False
        self._replies_since_prune = KEEP_ROUND
        """Replies stored since old ones were last pruned. An activation's first reply triggers a pruning."""
        self._recent: RecentReplies | None = None
        self._payload: bytes | None = None
        """The payload of the last write, while runs keep the row due at once."""

    async def take(self) -> Claimed | None:
        """Claim the row, and load its unsent messages and pages of reminders. Return it with its bare state.

        Returns:
            None if the activation has begun to end meanwhile, or the claim was dropped; see `claim_line`.

        Raises:
            StoreError: If the store is unavailable, or the row was claimed under a view that does not arrive in time.
        """
        store = self._cell.store
        while (released := store.held_rows.get(self._plain_name)) is not None:
            await released.wait()
        self.is_claiming, self._recent, self._payload = True, None, None
        store.alarms.store_requests += 1
        failures = store.failures.count
        try:
            with self._cell.host.span("load", self._cell):
                claimed = await self._claim() if await store.claims.enter(self._cell) else None
        except StoreError:
            store.claims.leave(self._cell, is_outage=store.failures.count != failures)
            raise
        finally:
            store.claims.leave(self._cell)
            self.is_claiming = False
            store.alarms.store_requests -= 1
        if claimed is not None:
            self.version, self.is_stored = claimed.ver, claimed.payload is not None
            self.is_new, self.has_span = claimed.schema == 0, False
            # Write ids are a random prefix plus a counter, which avoids a system call per write.
            self._operation = int.from_bytes(os.urandom(10) + b"\x80", "big") << 40  # the counter is no version
            if self._entries is not None:
                self._operation = self._entries.first_operation()
        return claimed

    async def _claim(self) -> Claimed | None:
        cell, host = self._cell, self._cell.host
        end, lost = monotonic() + VIEW_WAIT, 0
        while not cell.life.is_ending:
            view = host.kinds.view
            assert view is not None, "messages come with the first view"
            self.name, claimed = await cell.store.claim_actor(cell.kind.actor, cell.key, view.lineage, view.number)
            if claimed is not None:
                if (indexed := await self._load_entries(claimed)) is not None:
                    return await self._load_items(indexed)
                if (lost := lost + 1) <= REPAIRS_LOST_MAX:
                    continue
            if monotonic() > end:
                raise StaleActivation(
                    f"the owner of a view newer than view {view.number} of node {host.node_id} has claimed it, "
                    f"and that view has not come there yet",
                    certainty=NOT_SENT,
                )
            await host.wait_for_view(VIEW_WAIT)
        return None

    async def _load_entries(self, claimed: Claimed) -> Claimed | None:
        """See `OwnEntries.load`."""
        cell, self._entries = self._cell, None
        if (entries := cell.store.entries_of(cell.kind.actor)) is None:
            return claimed
        from ..indexes.own_entries import OwnEntries

        self._entries = OwnEntries(cell, entries)
        return await self._entries.load(self.name, claimed)

    async def _load_items(self, claimed: Claimed) -> Claimed:
        cell = self._cell
        payload, head = split_head(claimed.payload)
        try:
            if head is not None:
                cell.items = RowItems(cell.store, self.name, head)
                self._warn_of_undeclared(cell.items)
                if OUTBOX in cell.items.committed:
                    await cell.open_outbox().load()
                if RUNS in cell.items.committed:
                    await cell.open_runs().load()
            payload = await cell.reminders.load_pages(payload)
        except (CodecError, TypeError, ValueError) as error:
            raise self.undecodable(error) from error
        return claimed if payload is claimed.payload else Claimed(claimed.ver, claimed.schema, payload)

    def _warn_of_undeclared(self, items: RowItems) -> None:
        cell = self._cell
        for name in sorted(items.committed.keys() - declared_in(cell.kind.actor.cls).keys() - RESERVED):
            advice = f"if its attribute was renamed, declare it with name={name!r}"
            cell.host.log.warning("a stored collection is not declared", actor=cell.name, name=name, advice=advice)

    def undecodable(self, error: Exception) -> StoreError:
        """Return the error for a row whose content this code cannot read."""
        return self._cell.failure(
            f"{self._cell.name}: what is stored in row {self.name} does not decode: {error}. Nothing is written over "
            f"it: run the release that wrote it, or repair the row. It may be the only copy, so run `ringcast store "
            f"backup` before you give it up with `ringcast state delete`"
        )

    def next_write(
        self, packed: bytes, items: ItemChanges, replies: tuple[Reply, ...] = (), *, is_deletion: bool = False
    ) -> Write:
        """Return the write of an encoded state, the reminders, changed items, and replies to remember.

        Raises:
            StoreError: If the state is too large, or has no value for an index.
        """
        cell, store, state = self._cell, self._cell.store, self._cell.state
        payload, size, due = packed, len(packed), None
        if cell.reminders.known is not NO_REMINDERS:
            payload, pages = cell.reminders.plan_write(packed, store)
            size = max([len(payload), *(len(page) for _, page in pages if page)])
            items, due = items + pages, cell.reminders.due_in_row()
        if size > store.max_state_bytes:
            raise cell.failure(
                f"{cell.name}: its state of {size} bytes is not stored: "
                f"NodeConfig(max_state_bytes={store.max_state_bytes}) is the most; keep less in one actor, "
                f"or raise it"
            )
        keep = None
        if replies:
            self._replies_since_prune += len(replies)
            if self._replies_since_prune >= KEEP_ROUND:
                self._replies_since_prune, keep = 0, max(REMEMBERED_MAX, len(replies))
        stored = payload if self.is_stored or payload != state.last_saved else None
        if is_deletion:
            stored = None
        elif stored is None and (replies or self._has_sent) and packed != state.initial():
            stored = payload  # it cannot be made again, and the reply or the message may depend on it
        if (row_items := cell.items) is not None:
            if row_items.has_collections:  # they may depend on it too
                stored = payload
            if cell.outbox is not None:
                cell.outbox.plan()
            stored, items = row_items.payload(stored), (*items, *row_items.changes.items())
            due = AT_ONCE if row_items.has_work else due
            if cell.runs is not None and cell.spawn_state is None:
                due = cell.runs.settling.due_in_row(due, cell.host.dates.now)
        if due is None and (span := store.span_of(cell.kind.actor)) is not None and self._may_expire(stored):
            due = cell.host.dates.latest() + span
            items = items if self.has_span else (*items, (SPAN, repr(span).encode()))
        write = self._write(stored, due, replies, keep, items)
        if self._entries is None:
            return write
        return self._entries.planned(write, is_same_state=self.is_stored and packed == state.last_saved)

    def next_items(self) -> Write | None:
        """Return what `next_write` would for an unchanged state, if that is the last write with other items."""
        cell, items, runs = self._cell, self._cell.items, self._cell.runs
        if self._payload is None or items is None or not items.changes or items.has_new_head:
            return None
        has_plans = self._entries is not None or cell.outbox is not None or cell.reminders.known is not NO_REMINDERS
        if has_plans or runs is None or runs.table.settled_at is not None or not runs.table.will_have_runs:
            return None
        return self._write(self._payload, AT_ONCE, (), None, tuple(items.changes.items()))

    def _write(
        self, payload: bytes | None, due: float | None, replies: tuple[Reply, ...], keep: int | None, items: ItemChanges
    ) -> Write:
        self._operation += 1
        op_id, schema = self._operation.to_bytes(16, "big"), self._cell.state.form.schema
        return Write(self.name, self.version, op_id, schema, payload, due, replies, keep, items)

    def _may_expire(self, payload: bytes | None) -> bool:
        """Return whether a row without a due time holds nothing but a state that its owner could find and delete."""
        cell = self._cell
        if payload is None or cell.spawn_state is not None or (cell.items is not None and RUNS in cell.items.extents):
            return False
        return self.has_span or cell.store.is_readable(self.name)

    def check_entries(self) -> None:
        """Raise `StoreError` if the present state has no value for an index."""
        if self._entries is not None and self._cell.spawn_state is None:
            self._entries.present()

    @property
    def _has_sent(self) -> bool:
        """Whether a handler or hook has sent a message in the running turn, or a run has made a record."""
        outbox, runs, transaction = self._cell.outbox, self._cell.runs, self._cell.transaction
        if transaction is None or transaction.is_upkeep:
            return False
        return (outbox is not None and outbox.has_changes) or (runs is not None and runs.has_changes)

    async def commit(self, write: Write, first: Awaitable[Written] | None = None) -> None:
        """Wait until a write is committed. `first` is the result of the first attempt, if that has begun.

        Raises:
            StoreError: If the write failed. If it was fenced or its outcome is unknown, the claim becomes stale.
        """
        cell, instrument = self._cell, self._cell.host.instrument
        cell.is_saving = True
        alarms, has_ticks = cell.store.alarms, bool(cell.reminders.ticks)
        alarms.store_requests += has_ticks
        ended = None if first is not None or instrument is None else instrument.save_began()
        cell.store.saves.pending += first is None  # an inline save has counted itself
        try:
            is_traced = first is None and cell.host.tracer is not None  # an inline save has its own span
            with cell.host.span("save", cell) if is_traced else NO_SPAN:
                await cell.store.write(write, first)
        except StoreError as error:
            self.is_stale |= isinstance(error, StaleActivation) or error.certainty is not NOT_SENT
            raise
        except BaseException:
            self.is_stale = True
            raise
        finally:
            cell.is_saving = False
            alarms.store_requests -= has_ticks
            if first is None:
                cell.store.saves.ended()
            if ended is not None:
                ended()

    def committed(self, write: Write) -> None:
        """Note that the store has taken a write."""
        self.version += 1
        if write.replies:
            self._recent = self._recent or RecentReplies()
            self._recent.add(write.replies)
        if write.due not in (None, AT_ONCE) and write.items and not self.has_span:
            self.has_span = bool(dict(write.items).get(SPAN))
        if self._entries is not None:
            self._entries.committed()
        if self._cell.items is None:
            self.is_stored = write.payload is not None
        else:
            if self._payload is None or write.payload is not self._payload:
                self.is_stored = not is_only_head(write.payload)
            self._payload = write.payload if write.due == AT_ONCE and self._cell.runs is not None else None

    def may_have_reply(self, key: str) -> bool:
        """Return whether the store must be asked for a reply; see `recent_replies`."""
        return self._recent is None or self.is_stale or not self._recent.rule_out(key)

    def content(self) -> Claimed | None:
        """Return the row as of the last save, or None if only the store knows it."""
        cell = self._cell
        if cell.actor is None or self.is_stale:
            return None
        stored = with_reminders(cell.state.last_saved, cell.reminders.known.committed()) if self.is_stored else None
        if cell.items is not None:
            stored = cell.items.committed_payload(stored)
        return Claimed(self.version, cell.state.form.schema, stored)
