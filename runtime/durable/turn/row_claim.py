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
from ...activation.messages.idempotency import REMEMBERED_MAX
from ...activation.tracer import NO_SPAN
from ...stores import Claimed, Reply, Write, Written
from ..rows.row_format import as_patch_of, is_only_head, split_head
from ..rows.row_items import AT_ONCE, RESERVED, RowItems
from .recent_replies import KEEP_ROUND, RecentReplies
from .write_carrier import NotCommitted, WriteCarrier

if TYPE_CHECKING:
    from ..access.node_store import NodeStore
    from .cell import TransactionalCell

ItemChanges = tuple[tuple[str, bytes | None], ...]
"""See `Write.items`."""

VIEW_WAIT = 1.0
"""Seconds to wait for a newer view when the row was claimed under one."""

REPAIRS_LOST_MAX = 3
"""How often a row is claimed again at once because a feature has found it changed."""


def _patched(write: Write, stored: bytes) -> Write:
    """Return a write whose payload tells the store what it can keep of the `stored` one, if anything."""
    if write.payload is None:
        return write
    payload = as_patch_of(stored, write.payload)
    return write if payload is write.payload else write._replace(payload=payload)


class RowClaim:
    """The row of one cell.

    Attributes:
        name: The row's name in the store.
        version: The row's version as of the claim or the last write.
        operation: The id of the last write, as a number.
        is_claiming: Whether the store is being asked for the row.
        is_stale: Whether another activation may own the row, or its content is unknown.
        is_stored: Whether the row has a state. An initial state is not stored.
        is_new: Whether the row had never been written when it was claimed.
        last_write: The last write that was committed, if it left the row due at once and with items.
        writer: What carries out the writes: the node's store, or for one turn a `WriteCarrier`.
    """

    __slots__ = (
        "_cell",
        "_plain_name",
        "_recent",
        "_replies_since_prune",
        "_stored_payload",
        "is_claiming",
        "is_new",
        "is_stale",
        "is_stored",
        "last_write",
        "name",
        "operation",
        "version",
        "writer",
    )

    def __init__(self, cell: TransactionalCell) -> None:
        """Start without a claim."""
        self._cell = cell
        self.name = self._plain_name = cell.store.row_of(cell.kind.actor, cell.key)
        self.version = self.operation = 0
        self.is_claiming = self.is_stale = self.is_stored = self.is_new = False
        self._replies_since_prune = KEEP_ROUND
        """Replies stored since old ones were last pruned. An activation's first reply triggers a pruning."""
        self._recent: RecentReplies | None = None
        self._stored_payload: bytes | None = None
        """The row's payload at `version`, if this claim has written it and the store wants patches of one so large."""
        self.last_write: Write | None = None
        self.writer: NodeStore | WriteCarrier = cell.store

    async def take(self) -> Claimed | None:
        """Claim the row, and have the features load what it holds. Return it with its bare state.

        Returns:
            None if the activation has begun to end meanwhile, or the claim was dropped; see `claim_line`.

        Raises:
            StoreError: If the store is unavailable, or the row was claimed under a view that does not arrive in time.
        """
        store = self._cell.store
        while (released := store.held_rows.get(self._plain_name)) is not None:
            await released.wait()
        self.is_claiming, self._recent, self.last_write = True, None, None
        self._stored_payload = None
        store.paced += 1
        failures = store.failures.count
        try:
            with self._cell.host.span("load", self._cell):
                claimed = await store.across_gaps(self._claim) if await store.claims.enter(self._cell) else None
        except StoreError:
            store.claims.leave(self._cell, is_outage=store.failures.count != failures)
            raise
        finally:
            store.claims.leave(self._cell)
            self.is_claiming = False
            store.paced -= 1
        if claimed is not None:
            self.version, self.is_stored = claimed.ver, claimed.payload is not None
            self.is_new = claimed.schema == 0
        return claimed

    async def _claim(self) -> Claimed | None:
        cell, host = self._cell, self._cell.host
        end, lost = monotonic() + VIEW_WAIT, 0
        while not cell.life.is_ending:
            view = host.kinds.view
            assert view is not None, "messages come with the first view"
            self.name, claimed = await cell.store.claim_actor(cell.kind.actor, cell.key, view.lineage, view.number)
            if claimed is not None:
                if (loaded := await self._load(claimed)) is not None:
                    return loaded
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

    async def _load(self, claimed: Claimed) -> Claimed | None:
        cell = self._cell
        # Write ids are a random prefix plus a counter, which avoids a system call per write.
        self.operation = int.from_bytes(os.urandom(10) + b"\x80", "big") << 40  # the counter is no version
        payload, head = split_head(claimed.payload)
        cell.items, cell.participants = None, ()
        try:
            if head is not None:
                cell.items, claimed = (
                    RowItems(cell.store, self.name, head),
                    Claimed(claimed.ver, claimed.schema, payload),
                )
                self._warn_of_undeclared(cell.items)
            return await cell.load(claimed)
        except (CodecError, TypeError, ValueError) as error:
            raise self.undecodable(error) from error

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
        self,
        packed: bytes,
        items: ItemChanges,
        replies: tuple[Reply, ...] = (),
        is_deletion: bool = False,
        is_used: bool = False,
    ) -> Write:
        """Return the write of an encoded state, changed items, replies to remember, and all that participants add.

        A state that `is_used` by something else in the write is stored even if it is the initial one, unless that
        would be made again in the same way.

        Raises:
            StoreError: If the state is too large, or a participant refuses it.
        """
        cell, state, row_items = self._cell, self._cell.state, self._cell.items
        if len(packed) > cell.store.max_state_bytes:
            raise self.too_large(len(packed))
        keep = None
        if replies:
            self._replies_since_prune += len(replies)
            if self._replies_since_prune >= KEEP_ROUND:
                self._replies_since_prune, keep = 0, max(REMEMBERED_MAX, len(replies))
        is_stored = not is_deletion and (
            self.is_stored or packed != state.last_saved or (is_used and packed != state.initial())
        )
        is_stored = is_stored or (row_items is not None and row_items.has_collections)  # they may depend on it too
        self.operation += 1
        op_id, payload = self.operation.to_bytes(16, "big"), packed if is_stored else None
        write = Write(self.name, self.version, op_id, state.row_format.schema, payload, None, replies, keep, items)
        for participant in cell.participants:
            write = participant.add_to(write, packed)
        if (row_items := cell.items) is not None:
            due, items = AT_ONCE if row_items.has_work else write.due, (*write.items, *row_items.changes.items())
            write = write._replace(payload=row_items.payload(write.payload), due=due, items=items)
        return write if self._stored_payload is None else _patched(write, self._stored_payload)

    def next_write_like(self, last: Write, items: ItemChanges) -> Write:
        """Return a write that repeats the payload and the due time of the last, with other items."""
        self.operation += 1
        op_id = self.operation.to_bytes(16, "big")
        write = Write(self.name, self.version, op_id, last.schema, last.payload, last.due, (), None, items)
        return write if self._stored_payload is None else _patched(write, self._stored_payload)

    def too_large(self, size: int) -> StoreError:
        """Return the error for a payload above the limit."""
        cell = self._cell
        return cell.failure(
            f"{cell.name}: its state of {size} bytes is not stored: "
            f"NodeConfig(max_state_bytes={cell.store.max_state_bytes}) is the most; keep less in one actor, "
            f"or raise it"
        )

    async def commit(self, write: Write, first: Awaitable[Written] | None = None) -> None:
        """Wait until a write is committed. `first` is the result of the first attempt, if that has begun.

        Raises:
            StoreError: If the write failed. If it was fenced or its outcome is unknown, the claim becomes stale.
            NotCommitted: If a `WriteCarrier` has rolled back.
        """
        cell, instrument = self._cell, self._cell.host.instrument
        cell.is_saving = True
        store, is_paced = cell.store, cell.is_paced
        store.paced += is_paced
        ended = None if first is not None or instrument is None else instrument.save_began()
        cell.store.saves.pending += first is None  # an inline save has counted itself
        try:
            is_traced = first is None and cell.host.tracer is not None  # an inline save has its own span
            with cell.host.span("save", cell) if is_traced else NO_SPAN:
                await self.writer.write(write, first)
        except StoreError as error:
            self.is_stale |= isinstance(error, StaleActivation) or error.certainty is not NOT_SENT
            raise
        except NotCommitted:
            raise
        except BaseException:
            self.is_stale = True
            raise
        finally:
            cell.is_saving = False
            store.paced -= is_paced
            if first is None:
                cell.store.saves.ended()
            if ended is not None:
                ended()

    def committed(self, write: Write) -> None:
        """Note that the store has taken a write."""
        self.version += 1
        payload = write.payload
        self._stored_payload = payload if payload and len(payload) >= self._cell.store.patches_from else None
        if write.replies:
            self._recent = self._recent or RecentReplies()
            self._recent.add(write.replies)
        if self._cell.items is None:
            self.is_stored = write.payload is not None
            return
        if self.last_write is None or write.payload is not self.last_write.payload:
            self.is_stored = not is_only_head(write.payload)
        self.last_write = write if write.due == AT_ONCE else None

    def may_have_reply(self, key: str) -> bool:
        """Return whether the store must be asked for a reply; see `recent_replies`."""
        return self._recent is None or self.is_stale or not self._recent.rule_out(key)
