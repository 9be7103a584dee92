"""`StoreSnapshot`: a private copy of the rows that a check needs, in a temporary file.

A source delivers its records in no particular order, and the check needs each row together with its items. The file
sorts them in bounded memory. It also keeps the transaction on the real store short, however slow the replays are.
SQLite deletes the file, even if the process is killed.
"""

import asyncio
import sqlite3
import zlib
from collections.abc import Callable, Iterator
from contextlib import aclosing
from typing import NamedTuple

from ..durable.access.moved_classes import StoredNames
from ..durable.rows.row_items import Item
from ..durable.rows.row_owners import ProjectClaims, owner_of_row
from ..durable.workflows.history.keys import KEPT
from ..stores.interfaces import RECEIPT
from ..stores.transfer import Batch, Table, TransferSource

_ID, _SCHEMA, _PAYLOAD, _DUE, _OP_ID = map(Table.ROWS.columns.index, ("id", "schema", "payload", "due", "op_id"))


class SnapshotRow(NamedTuple):
    """A row that has a state or items. `schema` is that of its state, and `is_due` says that it has a due time."""

    name: str
    schema: int
    payload: bytes
    is_due: bool
    op_id: bytes | None


class StoreSnapshot:
    """The copy. Its methods raise `sqlite3.Error` if the temporary directory is full.

    Attributes:
        row_count: How many rows `rows` yields.
        names: The names of classes that the store has seen, and those that have data.
    """

    def __init__(self, claims: ProjectClaims | None = None) -> None:
        """If projects share the store, `claims` say which rows are those of others. They are left out."""
        self.row_count = 0
        self.names = StoredNames(claims)
        self._of_others = frozenset[str]() if claims is None else claims.of_others
        self._file = sqlite3.connect("")
        self._file.execute("PRAGMA journal_mode = OFF")
        self._file.execute("CREATE TABLE rows (id TEXT, schema INTEGER, payload BLOB, is_due INTEGER, op_id BLOB)")
        self._file.execute("CREATE TABLE items (id TEXT, key TEXT, value BLOB)")

    async def fill(self, source: TransferSource, progress: Callable[[int], None]) -> None:
        """Copy a source, and close it. `progress` gets the number of records so far. Raise `StoreError` on failure."""
        count = 0
        async with aclosing(source):
            await source.open()
            async with aclosing(source.read()) as batches:
                async for batch in batches:
                    self._add(batch)
                    count += len(batch.records)
                    progress(count)
                    await asyncio.sleep(0)  # files never yield to the loop, which delivers Ctrl-C
        # Sorting once is much faster than keeping the order during the copy.
        self._file.execute("CREATE INDEX items_by_key ON items (id, key)")

    def _add(self, batch: Batch) -> None:
        """Add the records that new code will have to read. Replies, receipts and ended runs are left out."""
        if batch.table is Table.ROWS:
            for row in batch.records:
                self.names.add(row[_ID], row[_PAYLOAD], row[_DUE])
            rows = [
                (row[_ID], row[_SCHEMA], row[_PAYLOAD], row[_DUE] is not None, row[_OP_ID])
                for row in batch.records
                if row[_PAYLOAD] is not None and not self._is_of_others(row[_ID])
            ]
            self._file.executemany("INSERT INTO rows VALUES (?, ?, ?, ?, ?)", rows)
            self.row_count += len(rows)
        elif batch.table is Table.ITEMS:
            items = [(row, key, value) for row, key, value in batch.records if not key.startswith((KEPT, RECEIPT))]
            self._file.executemany("INSERT INTO items VALUES (?, ?, ?)", items)

    def _is_of_others(self, row: str) -> bool:
        return bool(self._of_others) and owner_of_row(row).name in self._of_others

    def rows(self) -> Iterator[SnapshotRow]:
        """Return all rows in the order of the file, which is the fastest to read."""
        return map(SnapshotRow._make, self._file.execute("SELECT * FROM rows"))

    def shuffled_rows(self) -> Iterator[SnapshotRow]:
        """Yield all rows in the order of a hash of their names, so that the first of each class are a fair sample."""
        self._file.create_function("crc32", 1, zlib.crc32)
        for (number,) in self._file.execute("SELECT rowid FROM rows ORDER BY crc32(CAST(id AS BLOB))"):
            yield SnapshotRow(*self._file.execute("SELECT * FROM rows WHERE rowid = ?", (number,)).fetchone())

    def payloads_under(self, prefix: str) -> list[bytes]:
        """Return the payloads of the rows whose names begin with `prefix`."""
        return [
            payload for (payload,) in self._file.execute("SELECT payload FROM rows WHERE instr(id, ?) = 1", [prefix])
        ]

    def item(self, row: str, key: str) -> bytes | None:
        """Return the value of one item, or None if there is none."""
        found = self._file.execute("SELECT value FROM items WHERE id = ? AND key = ?", (row, key)).fetchone()
        return None if found is None else bytes(found[0])

    def items_under(self, row: str, prefix: str, after: str = "") -> Iterator[Item]:
        """Yield the items of a row whose keys extend `prefix` and follow `after`, in the order of their keys."""
        end = prefix[:-1] + chr(ord(prefix[-1]) + 1)
        query = "SELECT key, value FROM items WHERE id = ? AND key > ? AND key < ? ORDER BY key"
        return self._file.execute(query, (row, max(prefix, after), end))

    def close(self) -> None:
        """Delete the copy."""
        self._file.close()
