"""``ringcast store downgrade``: writes all ledgers back as the rows of 0.12. It needs no application code. Until 0.14.

Jobs leave a ledger in batches. One write of the ledger notes their rows, as for a transfer; the rows are written; and
the next write removes the jobs. A ledger is whole after each of its writes, and a node that opens it looks at the noted
rows before it grants a job. So the command can be killed at any time, and be repeated or given up.

Follow-ups come after the jobs of all ledgers, because only then do the rows tell which of them have arrived.
"""

import asyncio
import contextlib
import hashlib
import os
import socket
import time
import uuid
from collections import Counter
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Any, cast

from ringcast.errors import NOT_SENT, StoreError
from ringcast.legacy.job_rows import OldJob

from ....actors.job_target import JOB_HANDLER, KEYED_PREFIX
from ...durable.access import scan
from ...durable.access.file_locks import InUseError
from ...durable.access.release_mark import check_release
from ...durable.access.store_use import begin_use
from ...durable.access.store_user import NOBODY, StoreUser, ledger_use
from ...durable.outbox.message import OutboxMessage
from ...durable.rows.ledger_rows import LEDGER_CLASS, WITH_OPEN_JOBS, function_of_row
from ...durable.rows.row_format import split_head
from ...durable.rows.row_items import AFTER_FAILED, AFTER_PARKED, OUTBOX, Extent
from ...durable.rows.row_names import row_id, row_prefixes
from ...durable.workflows.history.keys import KEPT
from ...stores import RemovingStore, Store, Write, with_listing, with_removal
from ...stores.commit import commit
from ..function import Arguments, new_job_in
from ..ledger.directory import DIRECTORY
from ..ledger.head import SECOND, LedgerHead, add_count
from ..ledger.holders import JobHolders
from ..ledger.items import LedgerItems
from ..ledger.keys import GROUP, HEAD, PARCEL, RECORD, events_key, is_job_id
from ..ledger.lifecycle import JobLifecycle
from ..ledger.lines import JobLines
from ..ledger.outgoing import FUNCTION, outgoing_prefix, stage_follow_up
from ..ledger.records import CANCELLED, WAITING, JobRecord, NewJob, decode
from .old_forms import actor_key_of
from .old_rows import OWNER, PATIENCE, OldRows
from .row_transfer import ROWS_AT_ONCE, all_ended, parcel_key

LARGE_AT_ONCE = 4
"""How many jobs with large values or emitted items are in memory at a time."""

type DowngradeProgress = Callable[[str, int], None]
"""Called with the stored name of a function, and the number of its jobs that are written so far."""


async def downgrade(store: Store, progress: DowngradeProgress) -> Counter[str]:
    """Write back and remove all ledgers of a store. Return the number of jobs of each function.

    Raises:
        StoreError: If a node of this release uses one of them, or the store fails.
    """
    try:
        await store.open()
        await check_release(store)
        rows = [
            row
            for prefix in row_prefixes(LEDGER_CLASS)
            async for page in with_listing(store).ids(prefix)
            for row in page
        ]
        functions = sorted(filter(None, map(function_of_row, rows)))
        async with _without_nodes(store, functions):
            return await _write_back(with_removal(store), functions, progress)
    finally:
        await store.close()


@contextlib.asynccontextmanager
async def _without_nodes(store: Store, functions: Sequence[str]) -> AsyncGenerator[None]:
    """Raise `StoreError` if a node may write one of the ledgers, and keep such nodes from starting during the block."""
    own = uuid.uuid4().hex
    me = StoreUser(OWNER.replace(" ", "-"), OWNER, (), NOBODY, host=socket.gethostname(), pid=os.getpid(), process=own)
    users = [me.for_rows_of(ledger_use(function), is_store_named=False) for function in functions]
    try:
        use = await begin_use(store, [lambda user=user: user for user in users]) if users else None
    except StoreError as error:
        if not isinstance(error.__cause__, InUseError):
            raise
        other = error.__cause__.other
        what = (
            f"{store.name} is used by node {other.node} (process {other.pid} on {other.host}), and nothing was "
            "changed. Stop all nodes of this release that have jobs, and run the command again"
        )
        raise StoreError(what, certainty=NOT_SENT) from None
    keeping = None if use is None else asyncio.create_task(use.keep())
    try:
        yield
    finally:
        if use is not None and keeping is not None:
            keeping.cancel()
            await use.leave()


async def _write_back(store: RemovingStore, functions: Sequence[str], progress: DowngradeProgress) -> Counter[str]:
    rows = OldRows(store)
    ledgers = [_LeavingLedger(store, rows, function) for function in functions]
    counts = Counter(dict.fromkeys(functions, 0))
    for ledger in ledgers:
        progress(ledger.function, 0)
        await ledger.load()
        while count := await ledger.write_some_jobs():
            counts[ledger.function] += count
            progress(ledger.function, counts[ledger.function])
    if ledgers:
        await _add_receipts(store, rows, functions)
    for ledger in ledgers:
        await ledger.deliver()
    for ledger in ledgers:
        await ledger.remove()
    return counts


async def _add_receipts(store: RemovingStore, rows: OldRows, functions: Sequence[str]) -> None:
    """Find the messages in outboxes that have reached a ledger. That knows them by their jobs, and 0.12 by receipts."""
    async for page in scan.due_rows(store, AFTER_FAILED[0], AFTER_PARKED, ROWS_AT_ONCE):
        for sender in await store.read_rows([row for _, row in page], KEPT) if page else ():
            _, head = split_head(sender.payload)
            outbox = None if head is None else decode(head)[0].get(OUTBOX)
            for item in () if outbox is None else (await rows.items(sender.id, Extent(*outbox).prefix)).items():
                message = OutboxMessage.from_item(item, rows.codec)
                function, id = message.target_name
                is_job = message.method == JOB_HANDLER and function in functions and is_job_id(id)
                if is_job and not id.startswith(KEYED_PREFIX):  # A key is recognised without a receipt.
                    await rows.add_receipt(sender.id, message)


class _LeavingLedger:
    """One ledger, which only the command writes."""

    _head: LedgerHead
    _jobs: JobLifecycle
    _holders: JobHolders

    def __init__(self, store: RemovingStore, rows: OldRows, function: str) -> None:
        self.function = function
        self._store = store
        self._rows = rows
        self._items = LedgerItems(cast("Any", store), function)  # It only reads items, as any store does.
        self._version = 0
        self._after = RECORD

    async def load(self) -> None:
        """Claim the ledger, and write back its pause and schedule, and what a migration has left half way."""
        items = self._items
        self._version = (await self._rows.claim(items.row)).ver
        head = self._head = await items.head()
        await items.load([*head.grants(), *head.aside])
        lines = JobLines(items, head, await items.stored_range(GROUP, GROUP, float("inf")))
        self._jobs = JobLifecycle(cast("Any", None), items, head, lines)  # Withdrawing a job needs no function.
        self._holders = JobHolders(self._jobs)
        if head.is_paused or head.has_old_pause:  # before any job, which a running node would start
            await self._rows.set_paused(self.function, is_paused=head.is_paused)
        for row, stamp in list(head.old_rows.items()):
            await self._unpack(row, stamp)
        await self._rows.set_schedule(self.function, head.schedule, head.scheduled_job)

    async def _unpack(self, row: str, stamp: int) -> None:
        head = self._head
        parcels = [value for key, value in (await self._rows.items(row, PARCEL)).items() if key >= parcel_key(stamp)]
        for jobs, follow_ups, schedule, scheduled_job in map(decode, parcels):
            for job in jobs:
                await self._rows.add_job(self.function, OldJob(*job))
            await self._rows.set_schedule(self.function, schedule, scheduled_job)
            for function, id, call, trace in follow_ups:
                new = new_job_in(id, call, trace, self._arguments_in)
                stage_follow_up(self._items, head, time.time(), function, new)
        if parcels:
            head.old_rows[row] = head.new_stamps(time.time())
            await self._write()
        await self._rows.remove_parcels(row)

    def _arguments_in(self, call: bytes) -> Arguments:
        args, kwargs, _ = self._rows.codec.unpack_stored(call, for_migration=True)
        return args, kwargs

    async def _write(self, payload: bytes | None = WITH_OPEN_JOBS) -> None:
        self._jobs.stage()
        changes = self._items.take_changes()
        changes[HEAD] = None if payload is None else self._head.encoded()
        write = Write(self._items.row, self._version, os.urandom(16), 1, payload, items=tuple(changes.items()))
        await commit(self._store, write, PATIENCE)
        self._version += 1
        self._items.trim(self._holders.grants.keys() | self._head.aside.keys())

    async def write_some_jobs(self) -> int:
        """Move the next jobs into their rows, and return their number."""
        items = self._items
        head = self._head
        ids = [key.removeprefix(RECORD) for key, _ in await items.stored_range(RECORD, self._after, ROWS_AT_ONCE)]
        if not ids:
            return 0
        self._after = RECORD + ids[-1]
        await items.load(ids)
        jobs = [items[id] for id in ids]
        stamp = head.new_stamps(time.time())
        by_row: dict[str, list[JobRecord]] = {}
        for job in jobs:
            by_row.setdefault(row_id(self.function, actor_key_of(job)), []).append(job)
        noted_before = head.old_rows.keys() - by_row.keys()
        head.old_rows |= dict.fromkeys(by_row, stamp)
        await self._write()

        large = asyncio.Semaphore(LARGE_AT_ONCE)
        await all_ended([self._write_row(of_row, large) for of_row in by_row.values()])
        for job in jobs:
            if job.id in self._holders.grants:
                self._holders.revoke(job)
            else:
                await self._jobs.withdraw(job)
            items.delete(job)
        head.old_rows = {row: head.old_rows[row] for row in sorted(noted_before)}
        await self._write()
        return len(jobs)

    async def _write_row(self, jobs: list[JobRecord], large: asyncio.Semaphore) -> None:
        for job in jobs:
            if job.has_expired(time.time()) and not job.parents and job.source is None:
                continue
            async with large if job.call_pieces or job.outcome_pieces or job.pages else contextlib.nullcontext():
                await self._rows.add_job(self.function, await self._with_values(job))

    async def _with_values(self, job: JobRecord) -> OldJob:
        items = self._items
        pages = await items.stored(events_key(job.id, page) for page in range(job.pages))
        values = await items.call_of(job), await items.outcome_of(job), [page for _, page in sorted(pages.items())]
        node, token = self._holders.grants.get(job.id, ("", 0))
        if not node or token not in self._head.holders[node].cancelled:
            return OldJob(job.id, job.encoded(), *values)
        cancelled = JobRecord.read(job.id, job.encoded())
        cancelled.status = CANCELLED
        return OldJob(job.id, cancelled.encoded(), *values, is_ending=True)

    async def deliver(self) -> None:
        """Store the undelivered follow-ups as jobs, and have the workflows woken whose jobs have ended."""
        for target in list(self._head.outgoing):
            prefix = outgoing_prefix(target)
            after = prefix
            while page := await self._items.stored_range(prefix, after, ROWS_AT_ONCE):
                for after, value in page:
                    if target.startswith(FUNCTION):
                        await self._add_follow_up(target.removeprefix(FUNCTION), NewJob(*decode(value)))
                    else:
                        await self._rows.wake(decode(value)[0])
                    self._items.changes[after] = None
                add_count(self._head.outgoing, target, -len(page))
                await self._write()

    async def _add_follow_up(self, function: str, new: NewJob) -> None:
        now = time.time()
        job = JobRecord(new.id, now, None, trace=new.trace, stamp=round(now * SECOND), key=new.key, digest=new.digest)
        if new.key is not None:  # A repetition of the command must come to the same id.
            job.unique_id = hashlib.blake2b(ascii(new.source).encode(), digest_size=16).hexdigest()
        if new.delay > 0:
            job.status = WAITING
            job.due = now + new.delay
        await self._rows.add_job(function, OldJob(job.id, job.encoded(), new.call), unless_kept_at=now)

    async def remove(self) -> None:
        """Delete the ledger, which has no job any more. Its head goes last, so that a repetition finds the rest."""
        row = self._items.row
        after = ""
        while page := await self._store.items(row, after, ROWS_AT_ONCE):
            after = page[-1][0]
            self._items.changes.update({key: None for key, _ in page if key != HEAD})
            await self._write()
        entries = await self._rows.items(DIRECTORY)
        await self._store.remove_items([(DIRECTORY, key, own) for key, own in entries.items() if own == row.encode()])
        await self._write(None)
        await self._store.remove_rows([(row, self._version)])
