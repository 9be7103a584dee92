"""`OldRows`: adds jobs, schedules and pauses to the rows of 0.12, without a node. Until 0.14.

Nodes of that release may be running. So each change is a claim, a read and one write, keeps what the row has, and is
repeated if a node has fenced it. A change that is there already is not made again.
"""

import os
import uuid
from collections.abc import Awaitable, Callable
from typing import Any, cast

from ringcast._error_phrases import CANCELLED_BY_ACTOR
from ringcast.errors import MAYBE_EXECUTED, RunCancelled, StaleActivation, VersionConflict
from ringcast.legacy.job_rows import OldJob, OldJobRow

from ....actors.job_target import KEYED_PREFIX, SCHEDULE
from ...durable.access import scan
from ...durable.enqueue.uncommitted import codec_without_node
from ...durable.indexes.entries import index_id
from ...durable.outbox.message import OutboxMessage, channel_id_of
from ...durable.rows.receipt_cache import encode_receipt
from ...durable.rows.reminder_table import Reminder
from ...durable.rows.row_format import FORMAT, split_head, with_head
from ...durable.rows.row_items import AT_ONCE, RUNS, Extent
from ...durable.rows.row_names import actor_of_row, row_id
from ...durable.turn.stored_errors import mark_final, stored_error
from ...durable.workflows.history.keys import KEPT
from ...stores import Claim, Claimed, RemovingStore, Write
from ...stores.commit import commit
from ..ledger.keys import PARCEL
from ..ledger.records import JobRecord, decode, encode
from .old_forms import OldRunWriter, actor_key_of
from .old_queue import old_queue_row
from .row_transfer import OLD_SCHEMA

OWNER = "store downgrade"

PATIENCE = 30.0
"""Seconds for which a write with an unknown outcome is repeated."""

TRIES = 10
"""How often a row is claimed while a node takes it back."""

_PAGE = 64
_SMALLEST_ITEM = 1024

type _Change = Callable[[Write], Awaitable[Write | None]]
"""Gets a write that leaves a claimed row as it is, and returns the one to make."""


class OldRows:
    """The rows of one open store."""

    def __init__(self, store: RemovingStore) -> None:
        self._store = store
        self.codec = codec_without_node()
        cancelled = mark_final(RunCancelled(f"the job {CANCELLED_BY_ACTOR}", certainty=MAYBE_EXECUTED))
        self._cancellation = stored_error(cancelled, OWNER, self.codec, 1 << 20)

    async def claim(self, row: str) -> Claimed:
        """Claim a row, whichever cluster has had it."""
        claimed = await self._store.claim(Claim(row, uuid.uuid4().hex, 0, OWNER))
        assert claimed is not None, "each claim is of a generation of its own"
        return claimed

    async def items(self, row: str, prefix: str = "") -> dict[str, bytes]:
        """Return the items of a row whose keys extend a prefix."""
        return {key: value async for page in scan.items(self._store, row, prefix, _PAGE) for key, value in page}

    async def _change(self, row: str, change: _Change) -> None:
        for tries_left in reversed(range(TRIES)):
            claimed = await self.claim(row)
            due = None
            if claimed.payload is not None:
                due = next((one.due for one in await self._store.read_rows([row], KEPT)), None)
            unchanged = Write(row, claimed.ver, os.urandom(16), claimed.schema or OLD_SCHEMA, claimed.payload, due)
            if (write := await change(unchanged)) is None:
                return
            try:
                return await commit(self._store, write, PATIENCE)
            except StaleActivation, VersionConflict:
                if not tries_left:
                    raise

    def _read(self, row: str, payload: bytes | None, items: dict[str, bytes]) -> OldJobRow:
        _, key = actor_of_row(row) or ("", row)
        return OldJobRow(key, payload, items, self.codec)

    # ---- jobs ----

    async def add_job(self, function: str, old: OldJob, *, unless_kept_at: float | None = None) -> None:
        """Store a job, unless its row has it. A follow-up is not stored if its key has a job at `unless_kept_at`."""
        job = JobRecord.read(old.id, old.record)

        def is_same(other: JobRecord) -> bool:
            if unless_kept_at is not None and other.key == job.key and not other.has_expired(unless_kept_at):
                return True
            is_random_id = not job.id.startswith(KEYED_PREFIX)
            return (is_random_id and other.id == job.id) or (other.unique_id or other.id) == (job.unique_id or job.id)

        async def change(write: Write) -> Write | None:
            items = await self.items(write.id)
            others = [JobRecord.read(one.id, one.record) for one in self._read(write.id, write.payload, items).jobs]
            if any(map(is_same, others)):
                return None
            state, head = split_head(write.payload)
            extents, garbage = cast("list[Any]", decode(head) if head else [{}, []])
            runs = Extent(*extents[RUNS]) if RUNS in extents else Extent.new("p")
            run = OldRunWriter(old, self._cancellation).run(runs.prefix)
            if run.is_live:
                largest = max(runs.largest, _SMALLEST_ITEM, *map(len, run.items.values()))
                extents[RUNS] = runs._replace(end=runs.end + 1, largest=largest)
                payload = with_head(state, encode([extents, garbage]), has_runs=True)
                write = write._replace(payload=payload, due=_earlier(write.due, run.due))
            return write._replace(
                replies=tuple(run.replies),
                items=tuple(run.items.items()),
                index_id=index_id(function),
                entries=tuple(dict.fromkeys(run.entries, True).items()),
            )

        await self._change(row_id(function, actor_key_of(job)), change)

    async def remove_parcels(self, row: str) -> None:
        """Delete what an unfinished migration has left in a row."""
        if parcels := await self.items(row, PARCEL):
            await self._store.remove_items([(row, key, value) for key, value in parcels.items()])

    async def add_receipt(self, sender_row: str, message: OutboxMessage) -> None:
        """If a message in an outbox has its job already, keep it from getting a second one."""
        function, id = message.target_name
        key, receipt = encode_receipt(channel_id_of(sender_row, message.target_name), (message.number, False))
        row = row_id(function, id)

        async def change(write: Write) -> Write | None:
            items = await self.items(row)
            has_job = any(job.id == id for job in self._read(row, write.payload, items).jobs)
            return write._replace(items=((key, receipt),)) if has_job and key not in items else None

        if await self._store.items(row, None, 1):
            await self._change(row, change)

    # ---- what else a ledger has ----

    async def wake(self, row: str) -> None:
        """Have the workflows of an actor resumed, so that they ask for the jobs that they wait for."""

        async def change(write: Write) -> Write | None:
            return None if write.payload is None else write._replace(due=AT_ONCE)

        await self._change(row, change)

    async def set_schedule(self, function: str, schedule: list[Any] | None, scheduled_job: str | None) -> None:
        """Store a schedule's next time, unless a node has stored a later one."""
        if schedule is None:
            return
        reminder = Reminder.from_parts(schedule)

        async def change(write: Write) -> Write | None:
            stored = self._read(write.id, write.payload, {}).schedule
            if stored is not None and Reminder.from_parts(stored).due >= reminder.due:
                return None
            _, head = split_head(write.payload)
            state = encode([FORMAT, scheduled_job, [schedule]])
            if head is None:
                return write._replace(payload=state, due=reminder.due)
            return write._replace(payload=with_head(state, head), due=AT_ONCE)

        await self._change(row_id(function, SCHEDULE), change)

    async def set_paused(self, function: str, *, is_paused: bool) -> None:
        """Pause or resume a function's queue."""

        async def change(write: Write) -> Write | None:
            summary: dict[str, Any] = {}
            if write.payload is not None:
                summary = self.codec.unpack_stored(write.payload, for_migration=True)[1]
            if bool(summary.get("is_paused")) == is_paused:
                return None
            parts: list[Any] = [FORMAT, summary | {"is_paused": is_paused}, []]
            return write._replace(payload=encode(parts), due=AT_ONCE)

        await self._change(old_queue_row(function), change)


def _earlier(first: float | None, second: float | None) -> float | None:
    return min((due for due in (first, second) if due is not None), default=None)
