"""`ShortJobStorage`: the requests to the store of one short job. Each does in one step what its actor would do."""

from __future__ import annotations

import asyncio
import contextlib
import math
import os
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import CodecError, ConfigError, RingcastError, StoreError

from ....actors.concurrency import group_and_priority
from ....actors.keys import plain_key
from ....actors.messages import concurrency_of, run_options
from ...activation.messages.envelope import Envelope
from ...activation.messages.idempotency import REPLY_TTL
from ...codec.digests import forms_of
from ...durable.collections.stored_collections import position_of
from ...durable.rows.row_items import AT_ONCE
from ...durable.turn.keyed_calls import result_stamp, stored_result
from ...durable.workflows.handles.admission import RunAdmission
from ...durable.workflows.history.keys import digest
from ...durable.workflows.history.records import RunHeader
from ...durable.workflows.run_queue.rules import NO_GROUP, QueuedRun, new_ticket
from ...stores import Claimed, Reply, Write
from .queued_row import HANDLER, ITEMS, QueuedRow, RowChange, prefix_in

if TYPE_CHECKING:
    from ...durable.durable_cell import DurableCell

_NO_RUNS: Any = ()
"""Stands in for the `RunTable` of a new row."""


class SavedResult(NamedTuple):
    """The stored result of a job. Its `value` may be None, like that of any function."""

    value: Any


class _Requesting:
    """A ``with`` block for which the actor's claim and an erasure wait, so that nobody fences anybody."""

    def __init__(self, cell: DurableCell) -> None:
        self._row = cell.row
        self._is_open = False
        self._ended: asyncio.Event | None = None

    def __enter__(self) -> None:
        self._is_open = True
        self._row.is_claiming = True

    def __exit__(self, kind: object, *_: object) -> None:
        self._is_open = False
        self._row.is_claiming = False
        if self._ended is not None and kind is not GeneratorExit:  # With that, the loop may be closed already.
            self._ended.set()

    async def wait(self) -> None:
        if self._is_open:
            self._ended = asyncio.Event()
            await self._ended.wait()


class ShortJobStorage:
    """The claim of one short job on its row. It makes one request at a time."""

    def __init__(self, cell: DurableCell, index_id: str) -> None:
        """`index_id` names the index that lists the function's jobs."""
        self._cell = cell
        self._store = cell.store
        self._handler = cell.actor_class.actor.messages[HANDLER]
        self._index_id = index_id
        self.version = 0
        """The version of the row, as of the claim or the last write."""
        self._last_op_id = int.from_bytes(os.urandom(10) + b"\x80", "big") << 40  # as in `RowClaim`
        self._requesting = _Requesting(cell)

    async def wait_until_quiet(self) -> None:
        """Return when no request is under way."""
        await self._requesting.wait()

    # ---- a new job ----

    def describe(self, call: Envelope, key: str | None) -> tuple[QueuedRow, QueuedRun] | None:
        """Return a new job's row and its entry for the queue. None if `JobStarter.begin` would refuse the call."""
        cell = self._cell
        concurrency = concurrency_of(self._handler)
        assert concurrency is not None, "every job has a limit"
        assert self._handler.function is not None, "its class is imported"
        kwargs = call.kwargs or {}
        try:
            encoded = RunAdmission(cell, _NO_RUNS).encode_call(call)
            group, priority = group_and_priority(concurrency, self._handler.function, call.args, kwargs)
            digests = None if key is None else forms_of(cell.host.codec.digest([list(call.args), kwargs]))
        except RingcastError, TypeError:
            return None

        now = cell.host.wall_clock.now()
        row = QueuedRow(
            id=cell.key if key is None else os.urandom(16).hex(),
            header=RunHeader(HANDLER, now, key, None if digests is None else digests[-1]),
            call=encoded,
            ticket=new_ticket(now, os.urandom(9)),
            prefix=f"p{os.urandom(6).hex()}:",
        )
        entry = QueuedRun(
            ticket=row.ticket,
            group=NO_GROUP if group is None else digest(position_of(plain_key(group)), len(NO_GROUP)),
            priority=priority,
            row=cell.row.name,
            header_key=row.header_key,
            plain_key=self._store.codec.pack([cell.key]),
            typed_key=b"",
        )
        return row, entry

    async def save_if_new(self, row: QueuedRow, is_in_inbox: Callable[[], Awaitable[bool]] | None) -> bool:
        """Save a job, and return True, unless its row was ever written. Raise `StoreError` if the write fails.

        For a job that was sent, `is_in_inbox` finds out whether its message is still stored.
        """
        with self._requesting:
            claimed = await self._claim()
            if claimed is None or claimed.schema != 0:  # Every write stores a schema.
                return False
            # A late request may find the row new because its job has run and was erased. Its message is gone then.
            if is_in_inbox is not None and not await is_in_inbox():
                self._cell.row.version = claimed.ver  # So the row that the claim has created goes with the cell.
                return False
            await self._write(row.saving(), due=AT_ONCE)  # After a crash, its next owner brings it to the queue.
            return True

    # ---- a job that waits ----

    async def confirm(self, row: QueuedRow) -> None:
        """Save that the queue has the ticket. If that fails, the row stays due, and an actor does it later."""
        with self._requesting, contextlib.suppress(StoreError):
            await self._write(row.confirming())

    async def load(self, entry: QueuedRun) -> QueuedRow | None:
        """Claim and read the row. Return None unless it is that of an untouched job. The actor reports any damage."""
        with self._requesting, contextlib.suppress(StoreError, CodecError, TypeError, ValueError):
            claimed = await self._claim()
            prefix = None if claimed is None else prefix_in(claimed.payload)
            if prefix is not None:
                page = await self._store.items(entry.row, prefix, ITEMS + 1)
                items = {key: value for key, value in page if key.startswith(prefix)}
                return QueuedRow.read(entry.run_id, entry.ticket, prefix, items)
        return None

    # ---- a job that has succeeded ----

    async def archive(self, row: QueuedRow, encoded: bytes, times: tuple[float, float]) -> SavedResult | None:
        """End a job as `RunFinisher` would. `encoded` is its result, and `times` are those of its attempt.

        Returns:
            The result as any later reader gets it, or None if the actor must see to the job.
        """
        codec = self._store.codec
        header = row.header
        keep = run_options(self._handler).keep
        with self._requesting, contextlib.suppress(CodecError, StoreError):
            [result] = codec.unpack_stored(encoded, value_at=0)
            replies: tuple[Reply, ...] = ()
            if header.key is not None:
                seconds = min(keep or math.inf, REPLY_TTL)
                replies = (stored_result(self._cell, HANDLER, header.key, header.arguments, result, seconds=seconds),)
            now = self._cell.host.wall_clock.latest()
            stamp = result_stamp(self._cell, HANDLER)
            change = row.archiving(encoded, times, now, keep or REPLY_TTL, is_whole=bool(keep), stamp=stamp)
            await self._write(change, replies=replies)
            return SavedResult(result)
        return None

    # ---- the store ----

    async def _claim(self) -> Claimed | None:
        """Claim the row. Return None if that has not worked."""
        cell = self._cell
        view = cell.host.view
        assert view is not None, "the cell was admitted under a view"
        if cell.row.name in self._store.held_rows:  # It is being erased.
            return None
        try:
            claimed = await self._store.claim(cell.actor_class.actor, cell.row.name, view.lineage, view.number)
        except StoreError, ConfigError:  # The actor's claim reports it.
            return None
        if claimed is not None:
            self.version = claimed.ver
        return claimed

    async def _write(self, change: RowChange, due: float | None = None, replies: tuple[Reply, ...] = ()) -> None:
        """Write the row. Raise `StoreError` if that may not have been saved."""
        cell = self._cell
        self._last_op_id += 1
        write = Write(
            cell.row.name,
            self.version,
            self._last_op_id.to_bytes(16, "big"),
            cell.state.row_format.schema,
            change.payload,
            due=due,
            replies=replies,
            items=change.items,
            index_id=self._index_id,
            entries=change.entries,
        )
        saves = self._store.saves
        saves.pending += 1  # By this count the node refuses the calls that its store would not save in time.
        try:
            await self._store.write(write)
        finally:
            saves.ended()
        self.version += 1
