"""`RowTransfer`: moves old rows into a ledger.

No write can change both, so the jobs travel in a *parcel*, which is an item of the old row in the ledger's form:

1. The ledger's head notes the rows, each with a stamp.
2. One write of each row, under a claim, replaces all that it has by a parcel. From then on no node of an earlier
   release can run its jobs, or report a status that the ledger will overtake.
3. One write of the ledger adds the parcels' contents, and raises the rows' stamps above those of the parcels.
4. The parcels and the rows are deleted, and then the notes.

So each job is in exactly one place at any time, and the next owner goes through the same steps for the noted rows.
"""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, ConfigError, Unreachable, WorkerLost
from ringcast.legacy.job_rows import DAMAGE, OldJob, OldJobRow

from ...durable.access import scan
from ...durable.indexes.entries import index_id
from ...durable.rows.row_names import actor_of_row
from ...stores import Write, with_removal
from ...stores.item_ranges import ItemRange, read_small_ranges
from ..ledger.keys import PARCEL
from ..ledger.lifecycle import JobLifecycle
from ..ledger.records import decode, encode
from .admission import OldJobAdmission

if TYPE_CHECKING:
    from ...activation.host import Host
    from ...durable.access.node_store import NodeStore

ROWS_AT_ONCE = 64

BYTES_AT_ONCE = 4 << 20
"""The bytes after which one write of the ledger takes no further large row."""

OLD_SCHEMA = 1


def parcel_key(stamp: int) -> str:
    """Return the key of the parcel that is made at a stamp."""
    return f"{PARCEL}{stamp:014x}"


@dataclass(slots=True)
class _ClaimedRow:
    """An old row. `payload` and `parcels` are what is left of it after step 2."""

    name: str
    version: int
    payload: bytes | None
    parcels: dict[str, bytes]


class RowTransfer:
    """The transfers of one ledger. They take place between its steps, when nothing is staged."""

    def __init__(
        self,
        host: Host,
        store: NodeStore,
        jobs: JobLifecycle,
        admission: OldJobAdmission,
        write: Callable[[], Awaitable[None]],
    ) -> None:
        """`write` saves the ledger's staged changes."""
        self._host = host
        self._store = store
        self._jobs = jobs
        self._head = jobs.head
        self._admission = admission
        self._write_ledger = write
        self._index = "" if store.index_store_if_any() is None else index_id(jobs.function.stored_name)

    async def take(self, rows: Sequence[str]) -> None:
        """Move rows that no other node may use. Raise `RingcastError` if that fails."""
        waiting = list(rows)
        while waiting:
            waiting = await self._take_some(waiting[:ROWS_AT_ONCE]) + waiting[ROWS_AT_ONCE:]

    async def _take_some(self, rows: list[str]) -> list[str]:
        """Return the large rows for which there was no room."""
        head = self._head
        stamp = head.new_stamps(self._jobs.now)
        for row in rows:
            head.old_rows.setdefault(row, stamp)
        await self._write_ledger()

        claimed = await all_ended([self.claim(row) for row in rows])
        with self._store.failures:
            small = await read_small_ranges(self._store.item_store(), [ItemRange(row, " ", "\x7f") for row in rows])
        contents: list[tuple[_ClaimedRow, dict[str, bytes]]] = []
        left: list[str] = []
        size = 0
        for one, items in zip(claimed, small, strict=True):
            if items is None and size >= BYTES_AT_ONCE:
                left.append(one.name)
                continue
            if items is None:
                items = [item async for page in scan.items(self._store, one.name, "", 16) for item in page]
            size += sum(len(value) for _, value in items)
            contents.append((one, dict(items)))
        packed = await all_ended([self._pack(one, items, stamp) for one, items in contents])

        await self._add_parcels(packed)
        await all_ended([self._write(one, dict.fromkeys(one.parcels)) for one in packed if one.parcels])
        with contextlib.suppress(ConfigError), self._store.failures:  # A custom store may have to keep empty rows.
            emptied = [(one.name, one.version) for one in packed]
            await with_removal(self._store.item_store()).remove_rows(emptied, with_replies=True)
        for one in packed:
            del head.old_rows[one.name]
        head.new_stamps(self._jobs.now)  # So the next step saves the head.
        return left

    async def claim(self, row: str) -> _ClaimedRow:
        """Claim a row, or raise `RingcastError`."""
        view = self._host.view
        assert view is not None, "a ledger has an owner only under a view"
        claimed = await self._store.claim(self._jobs.function.actor_class.actor, row, view.lineage, view.number)
        if claimed is None:
            raise Unreachable(f"a node with a newer view has claimed {row}", certainty=NOT_SENT)
        return _ClaimedRow(row, claimed.ver, claimed.payload, {})

    async def _pack(self, row: _ClaimedRow, items: dict[str, bytes], stamp: int) -> _ClaimedRow:
        """Make step 2."""
        row.parcels = {key: items.pop(key) for key in list(items) if key.startswith(PARCEL)}
        if row.payload is None and not items:
            return row
        _, actor_key = actor_of_row(row.name) or ("", row.name)
        try:
            old = OldJobRow(actor_key, row.payload, items, self._store.codec, self._failure_for)
        except DAMAGE as error:
            self._log_leftover(row, f"it is damaged: {error!r:.200}")
            await self._write(row, {})  # So it is no longer due.
            return row
        if old.other_messages:
            self._log_leftover(row, f"it has {len(old.other_messages)} undelivered message(s) for actors")
        changes: dict[str, bytes | None] = dict.fromkeys(key for key in items if key not in old.other_messages)
        key = parcel_key(stamp)
        changes[key] = row.parcels[key] = encode((old.jobs, old.follow_ups, old.schedule, old.scheduled_job))
        row.payload = old.payload_left
        await self._write(row, changes, old.entries if self._index else ())
        return row

    def _log_leftover(self, row: _ClaimedRow, reason: str) -> None:
        self._host.log.error("a job's row from before the upgrade stays in the store", row=row.name, reason=reason)

    def _failure_for(self, reason: str) -> list[Any]:
        return self._jobs.function.stored_error(WorkerLost(reason, certainty=MAYBE_EXECUTED))

    async def _add_parcels(self, rows: list[_ClaimedRow]) -> None:
        """Make step 3."""
        noted = self._head.old_rows
        parcels = [
            (row.name, parcel)
            for row in rows
            for key, parcel in row.parcels.items()
            if key >= parcel_key(noted[row.name])
        ]
        await self._admission.add_jobs([(row, OldJob(*job)) for row, parcel in parcels for job in decode(parcel)[0]])
        for _, parcel in parcels:
            self._admission.add_rest(parcel)
        noted.update(dict.fromkeys((row.name for row in rows), self._head.new_stamps(self._jobs.now)))
        await self._write_ledger()

    async def _write(self, row: _ClaimedRow, items: dict[str, bytes | None], entries: Sequence[str] = ()) -> None:
        write = Write(row.name, row.version, os.urandom(16), OLD_SCHEMA, row.payload, items=tuple(items.items()))
        if entries:
            write = write._replace(index_id=self._index, entries=tuple(dict.fromkeys(entries, False).items()))
        await self._store.write(write)
        row.version += 1


async def all_ended[R](requests: Sequence[Awaitable[R]]) -> list[R]:
    """Like `asyncio.gather`, but raise only when none is under way any more."""
    results: list[R] = []
    for result in await asyncio.gather(*requests, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result
        results.append(result)
    return results
