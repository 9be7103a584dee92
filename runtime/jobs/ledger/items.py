"""`LedgerItems`: reads the items of a ledger's row, and collects the changes for its next write."""

from collections.abc import Collection, Iterable, Sequence
from typing import TYPE_CHECKING

from ...durable.access import scan
from .head import LedgerHead
from .keys import ALIAS, CALL, HEAD, OUTCOME, RECORD, events_key, ledger_row, piece_keys
from .records import INLINE_BYTES, QUEUED, JobRecord

if TYPE_CHECKING:
    from ...durable.access.node_store import NodeStore

PAGE = 256
"""The most items in one read."""

PIECE_BYTES = 16 << 10
"""The size of each item of a large value. SQLite reads the whole of every item that it passes on its way to a key."""

RECORDS_CACHED = 4096
"""The most records of queued jobs that stay in memory, so that their start needs no read."""


class LedgerItems:
    """One reader's or the owner's view of a row. A job has one `JobRecord` in it, whoever asks.

    Attributes:
        changes: The items to write, and None for those to delete. Records are added by `take_changes`.
    """

    def __init__(self, store: NodeStore, function: str) -> None:
        """`function` is the stored name."""
        self.row = ledger_row(function)
        self.changes: dict[str, bytes | None] = {}
        self._store = store
        self._records: dict[str, JobRecord] = {}
        self._changed: dict[str, JobRecord] = {}
        self._used: list[JobRecord] = []
        """The records that were read or changed since the last write."""

    # ---- reading ----

    async def head(self) -> LedgerHead:
        """Read the stored head."""
        return LedgerHead.read(await self.value(HEAD))

    async def value(self, key: str) -> bytes | None:
        """Return an item, with the changes that are not saved yet."""
        if key in self.changes:
            return self.changes[key]
        return (await self._store.find_items(self.row, [key])).get(key)

    async def stored(self, keys: Iterable[str]) -> dict[str, bytes]:
        """Return the saved items that have some keys."""
        return await scan.find_items(self._store, self.row, keys)

    async def with_aliased(self, ids: Sequence[str]) -> list[str]:
        """Return some ids, and those that they are aliases of. Load the records of the latter."""
        aliased = [id.decode() for id in (await self.stored(ALIAS + id for id in ids)).values()]
        await self.load(aliased)
        return [*ids, *(id for id in aliased if id not in ids)]

    async def stored_range(self, prefix: str, after: str, most: float) -> list[tuple[str, bytes]]:
        """Return up to `most` saved items whose keys begin with `prefix` and follow `after`."""
        return await scan.first_items(self._store, self.row, prefix, after, most)

    async def load(self, ids: Iterable[str]) -> None:
        """Read the records of some jobs, unless they are in memory. `get` has them until the next write."""
        keys = [RECORD + id for id in ids if id not in self._records]
        for key, value in (await self.stored(key for key in keys if key not in self.changes)).items():
            job = JobRecord.read(key[1:], value)
            self._used.append(self._records.setdefault(job.id, job))

    def get(self, id: str) -> JobRecord | None:
        """Return a record that is in memory. After `load`, None means that there is no such job."""
        return self._records.get(id)

    def __getitem__(self, id: str) -> JobRecord:
        """Return the record of a job that is held or was loaded, and is known to exist."""
        return self._records[id]

    async def call_of(self, job: JobRecord) -> bytes | None:
        """Return a job's encoded arguments, unless they are no longer kept."""
        return await self.large_value(CALL, job.id, job.call_pieces) if job.call_pieces else job.call

    async def outcome_of(self, job: JobRecord) -> bytes | None:
        """Return a job's encoded result or exception, if it has one."""
        return await self.large_value(OUTCOME, job.id, job.outcome_pieces) if job.outcome_pieces else job.outcome

    async def large_value(self, kind: str, id: str, count: int) -> bytes | None:
        """Join the pieces of a job's value, with the changes that are not saved yet. Return None if it is gone."""
        keys = piece_keys(kind, id, count)
        source = self.changes if keys[0] in self.changes else await self.stored(keys)
        pieces = [piece for piece in map(source.get, keys) if piece is not None]
        return b"".join(pieces) if len(pieces) == count else None

    # ---- changing ----

    def save(self, job: JobRecord) -> None:
        """Have the next write store a record, as it is by then."""
        self._records[job.id] = job
        self._changed[job.id] = job

    def set_call(self, job: JobRecord, call: bytes | None) -> None:
        """Replace a job's arguments."""
        job.call_pieces = self._set_pieces(CALL, job.id, job.call_pieces, call)
        job.call = None if job.call_pieces else call

    def set_outcome(self, job: JobRecord, outcome: bytes | None, error: str | None) -> None:
        """Replace a job's result, or its exception and the text of that."""
        job.outcome_pieces = self._set_pieces(OUTCOME, job.id, job.outcome_pieces, outcome)
        job.outcome = None if job.outcome_pieces else outcome
        job.error = error

    def _set_pieces(self, kind: str, id: str, old_count: int, value: bytes | None) -> int:
        """Replace the pieces of a job's value, and return their number. A value that fits into the record has none."""
        if old_count:
            self.changes.update(dict.fromkeys(piece_keys(kind, id, old_count)))
        if value is None or len(value) <= INLINE_BYTES:
            return 0
        pieces = [value[start : start + PIECE_BYTES] for start in range(0, len(value), PIECE_BYTES)]
        self.changes.update(zip(piece_keys(kind, id, len(pieces)), pieces, strict=True))
        return len(pieces)

    def delete(self, job: JobRecord) -> None:
        """Delete a record, and the items that have the job's values."""
        self.set_call(job, None)
        self.set_outcome(job, None, None)
        self.changes.update(dict.fromkeys(events_key(job.id, page) for page in range(job.pages)))
        self.changes[RECORD + job.id] = None
        if job.address is not None and job.unique_id is not None:
            self.changes[f"{ALIAS}{job.unique_id}"] = None
        self._records.pop(job.id, None)
        self._changed.pop(job.id, None)

    def take_changes(self) -> dict[str, bytes | None]:
        """Return all that the next write must store, and begin the one after it."""
        changes = self.changes
        for id, job in self._changed.items():
            changes[RECORD + id] = job.encoded()
        self._used += self._changed.values()
        self._changed = {}
        self.changes = {}
        return changes

    def trim(self, pinned: Collection[str]) -> None:
        """After a write, forget the records that will not be needed soon. The `pinned` ones stay in any case."""
        records = self._records
        for job in self._used:
            if job.status != QUEUED and records.get(job.id) is job:
                del records[job.id]
        self._used.clear()
        if len(records) > RECORDS_CACHED + len(pinned):
            self._records = {id: records[id] for id in pinned}
