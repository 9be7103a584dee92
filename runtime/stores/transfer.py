"""Copy everything that one store or backup file holds into another, and verify the result.

The contents are three tables of plain tuples, the *records*, which travel in batches of bounded size and in no
particular order. A `TransferSource` reads them from one snapshot. A `Target` is marked as unfinished before its first
record, and nodes refuse it in that state. When all records are written they are read back, and only if their
`RecordTally` equals the source's is the mark removed.

Registers are left out, because what they say is true only of the nodes that run on the source. A restore raises the
versions of the rows; see `fresh_counts`.

A copy gets a new store id. It parts from its source with the first write, so nodes on the one must not form a cluster
with nodes on the other, and a node that had the target open before must not go on writing.

References:
    Clarke et al. "Incremental multiset hash functions". ASIACRYPT 2003: a sum of hashes does not depend on the order.
"""

import asyncio
import enum
import time
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator, Sequence
from contextlib import aclosing
from hashlib import blake2b
from typing import Any, NamedTuple, Protocol, cast

import msgpack

from ringcast.errors import NOT_SENT, StoreError

from .epochs import id_of_copy
from .fresh_counts import least_version
from .interfaces import FLOOR
from .registers import ROW_PREFIX

BATCH, BATCH_BYTES = 2000, 4 << 20
"""A batch ends with the record that reaches this many records or bytes."""

pack = cast("Callable[[object], bytes]", msgpack.packb)  # pyright: ignore[reportUnknownMemberType]

Record = tuple[Any, ...]
"""The values of a `Table`'s columns."""


class Table(enum.Enum):
    """A kind of record. The value is the name of its SQL table, and is part of the format of backup files."""

    ROWS = "ringcast_state"
    REPLIES = "ringcast_reply"
    ITEMS = "ringcast_item"

    @property
    def columns(self) -> tuple[str, ...]:
        """The names of a record's values."""
        return _COLUMNS[self][0]

    @property
    def content(self) -> str:
        """The one column whose values may be large."""
        return _COLUMNS[self][1]


_COLUMNS = {
    Table.ROWS: (("id", "ver", "lineage", "view", "owner", "op_id", "schema", "payload", "due"), "payload"),
    Table.REPLIES: (("id", "key", "ver", "reply", "expires"), "reply"),
    Table.ITEMS: (("id", "key", "value"), "value"),
}


class Batch(NamedTuple):
    """Some records of one table."""

    table: Table
    records: Sequence[Record]


class RecordTally:
    """The number of records in each table, and a digest of them that does not depend on their order."""

    def __init__(self) -> None:
        self.counts = {table.name.lower(): 0 for table in Table}
        self.digest = 0

    def add(self, batch: Batch) -> None:
        """Count a batch."""
        self.counts[batch.table.name.lower()] += len(batch.records)
        self.digest += sum(int.from_bytes(blake2b(pack(one), digest_size=16).digest()) for one in batch.records)

    def __str__(self) -> str:
        """Return the counts in words."""
        return ", ".join(f"{name}: {count:,}" for name, count in self.counts.items())


class TransferSource(Protocol):
    """A store or backup file to read. Every method but `aclose` raises `StoreError` if it fails."""

    name: str
    """The path, or the address without its password."""
    store_id: str | None
    """The id of the open store; None for a backup."""

    async def open(self) -> None:
        """Check that there is a whole store. Nothing is created."""
        ...

    def read(self) -> AsyncGenerator[Batch]:
        """Yield all records as of one moment, or raise before the end."""
        ...

    async def has_changed(self) -> bool:
        """Return whether a row was claimed or written after the moment that `read` has shown."""
        ...

    async def aclose(self) -> None:
        """Release all resources, also after a failed `open`."""
        ...


class Target(Protocol):
    """A store or backup file to fill. Every method but `aclose` raises `StoreError` if it fails."""

    name: str
    """The path, or the address without its password."""

    async def begin(self) -> None:
        """Check that the target is empty and mark it as unfinished. What an unfinished copy has left is deleted."""
        ...

    async def write(self, batch: Batch) -> None:
        """Add records, unless another copy has begun meanwhile."""
        ...

    def read(self) -> AsyncGenerator[Batch]:
        """Yield the records that the target holds."""
        ...

    async def finish(self, new_id: str) -> None:
        """Make the records durable, and replace the mark by the new store's id."""
        ...

    async def aclose(self) -> None:
        """Release all resources, also after a failed `begin`."""
        ...


Progress = Callable[[str, RecordTally], None]
"""Called after each batch with the step, "copying" or "verifying", and the records of that step so far."""


async def transfer(source: TransferSource, target: Target, progress: Progress) -> tuple[RecordTally, bool]:
    """Copy a source into an empty target. Return what was copied, and whether the source has changed meanwhile.

    Raises:
        StoreError: If either is unfit or fails. The target is then as it was, or marked as unfinished.
    """
    copied = RecordTally()
    found = RecordTally()
    async with aclosing(source), aclosing(target):
        await source.open()
        await target.begin()
        records = _without_registers(source)
        if source.store_id is None:
            records = _with_versions_from(least_version(time.time()), records)
        has_floor = False
        async with aclosing(records) as batches:
            async for batch in batches:
                has_floor = has_floor or _has_floor(batch)
                await target.write(batch)
                copied.add(batch)
                progress("copying", copied)
                await asyncio.sleep(0)  # files never yield to the loop, which delivers Ctrl-C
        async with aclosing(_without_registers(target)) as batches:
            async for batch in batches:
                found.add(batch)
                progress("verifying", found)
                await asyncio.sleep(0)
        if (found.counts, found.digest) != (copied.counts, copied.digest):
            raise refusal(
                target.name,
                f"does not hold what was written to it (written: {copied}; found: {found}; their contents differ). "
                "Make sure that nothing else uses it and that it evicts nothing, and run the command again",
            )
        has_changed = await source.has_changed()
        await target.finish(id_of_copy(source.store_id))
    if has_floor:
        copied.counts["rows"] -= 1  # A restore may add it, and should report as many rows as its backup did.
    return copied, has_changed


async def _without_registers(end: TransferSource | Target) -> AsyncGenerator[Batch]:
    async with aclosing(end.read()) as batches:
        async for table, records in batches:
            if kept := [record for record in records if not record[0].startswith(ROW_PREFIX)]:
                yield Batch(table, kept)


async def _with_versions_from(least: int, batches: AsyncGenerator[Batch]) -> AsyncGenerator[Batch]:
    """Raise the version of each row to `least`, and by `FLOOR` that of the rows which were made after the backup."""
    has_floor = False
    async with aclosing(batches):
        async for batch in batches:
            has_floor = has_floor or _has_floor(batch)
            if batch.table is Table.ROWS:
                yield Batch(Table.ROWS, [(id, max(ver, least), *rest) for id, ver, *rest in batch.records])
            else:
                yield batch
    if not has_floor:
        yield Batch(Table.ROWS, [(FLOOR, least, "", 0, "", None, 0, None, None)])


def _has_floor(batch: Batch) -> bool:
    return batch.table is Table.ROWS and any(record[0] == FLOOR for record in batch.records)


def in_batches(table: Table, records: Iterable[Record]) -> Iterator[Batch]:
    """Group records into batches."""
    content = table.columns.index(table.content)
    size = 0
    batch: list[Record] = []
    for record in records:
        batch.append(record)
        size += len(record[content] or b"")
        if len(batch) == BATCH or size >= BATCH_BYTES:
            yield Batch(table, batch)
            batch = []
            size = 0
    if batch:
        yield Batch(table, batch)


def refusal(name: str, why: str) -> StoreError:
    """Return the error for a source or target, with the rest of a sentence that begins with its name."""
    return StoreError(f"{name} {why}", certainty=NOT_SENT)


class StoreNeverOpened(StoreError):
    """No node has ever opened a source."""


def no_store(name: str) -> StoreNeverOpened:
    """Return the error for a source that no node has ever opened."""
    what = f"{name} holds no ringcast store: give the address that the nodes use"
    return StoreNeverOpened(what, certainty=NOT_SENT)


def not_empty(name: str, remedy: str) -> StoreError:
    """Return the error for a target that holds records.

    The remedy must not be to delete them: the target may be the source under another address, and so the only copy.
    """
    return refusal(name, f"is not empty, and nothing was written to it: {remedy}")


def taken_over(name: str) -> StoreError:
    """Return the error for a target that no longer has this copy's mark."""
    return refusal(name, "was emptied, or taken over by another copy or restore: run one at a time")
