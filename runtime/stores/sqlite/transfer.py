"""An SQLite store as the source or target of a `transfer`.

One read transaction is the snapshot. In WAL mode it does not hold up nodes that write.
"""

import contextlib
import os
import sqlite3
import sys
import uuid
from collections.abc import AsyncGenerator, Callable, Generator
from pathlib import Path

from ..interfaces import UNFINISHED, require_finished
from ..transfer import Batch, Table, in_batches, no_store, not_empty, refusal, taken_over
from .errors import advice
from .file import _opening
from .mark import why_incomplete
from .operations import TABLES, guard_floor, store_id

_BUSY = 10.0
"""Seconds to wait for other processes' transactions."""

_CACHE_KIB = 32 << 10
"""The target's page cache. Records from a server come unsorted, and touch pages all over the file."""

_VERSIONS = "SELECT sum(ver & 0xFFFFFFFF) || ' ' || count(*) FROM ringcast_state"
"""Changes with every claim, write and removal. The whole versions of a restored store could overflow the sum."""


class SQLiteTransfer:
    """A `TransferSource` and `Target` in an SQLite file."""

    def __init__(self, path: Path) -> None:
        """Name the file without opening it."""
        self.name = f"sqlite:///{path}"
        self.path = Path(os.path.realpath(path))
        self.store_id: str | None = None
        self._cleanup = contextlib.ExitStack()
        self._connection: sqlite3.Connection
        self._mark = UNFINISHED + uuid.uuid4().hex
        self._versions: str | None = None

    async def open(self) -> None:
        with self._refusing():
            if not self.path.exists():
                raise no_store(self.name)
            self._connect()
            if "ringcast_store" not in self._tables():
                raise no_store(self.name)
            self.store_id = require_finished(self.name, store_id(self._connection))

    def _connect(self) -> None:
        if why := why_incomplete(self.path):
            raise refusal(self.name, why)
        self._connection = self._new_connection()
        self._cleanup.callback(self._connection.close)

    def _new_connection(self) -> sqlite3.Connection:
        return sqlite3.connect(self.path, isolation_level=None, timeout=_BUSY)

    def _tables(self) -> set[str]:
        return {name for (name,) in self._connection.execute("SELECT name FROM sqlite_master WHERE type = 'table'")}

    async def read(self) -> AsyncGenerator[Batch]:
        with self._transaction("BEGIN") as connection:
            there = self._tables()  # a file that is only read does not get the tables that it lacks
            self._versions = connection.execute(_VERSIONS).fetchone()[0]
            for table in Table:
                if table.value in there:
                    records = connection.execute(f"SELECT {', '.join(table.columns)} FROM {table.value}")
                    for batch in in_batches(table, records):
                        yield batch

    async def has_changed(self) -> bool:
        with self._refusing():
            return bool(self._connection.execute(_VERSIONS).fetchone()[0] != self._versions)

    async def begin(self) -> None:
        """See `Target`. A new file is private to its owner."""
        with self._refusing():
            self.path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            if not self.path.exists() and not why_incomplete(self.path):
                self.path.touch(0o600)
            self._connect()
            self._connection.execute(f"PRAGMA cache_size = -{_CACHE_KIB}")
            self._connection.execute("PRAGMA fullfsync = ON")
        with self._transaction() as connection:
            for statement in TABLES:
                connection.execute(statement)
            found = connection.execute("SELECT id FROM ringcast_store").fetchone()
            for table in Table:
                if found is not None and found[0].startswith(UNFINISHED):
                    connection.execute(f"DELETE FROM {table.value}")
                elif connection.execute(f"SELECT 1 FROM {table.value} LIMIT 1").fetchone():
                    raise not_empty(self.name, "name a new file")
            connection.execute("INSERT OR REPLACE INTO ringcast_store VALUES (1, ?)", (self._mark,))
        with self._refusing():
            self._connection.execute("PRAGMA journal_mode = WAL").fetchall()
            self._connection.execute("PRAGMA synchronous = NORMAL")  # until the last commit, which syncs all

    async def write(self, batch: Batch) -> None:
        columns = batch.table.columns
        statement = f"INSERT INTO {batch.table.value} ({', '.join(columns)}) VALUES ({','.join('?' * len(columns))})"
        with self._transaction() as connection:
            self._require_mark()
            connection.executemany(statement, batch.records)

    async def finish(self, new_id: str) -> None:
        with self._refusing():
            self._connection.execute("PRAGMA synchronous = FULL")
        with self._transaction() as connection:
            self._require_mark()
            guard_floor(connection)
            connection.execute("UPDATE ringcast_store SET id = ?", (new_id,))

    def _require_mark(self) -> None:
        if store_id(self._connection) != self._mark:
            raise taken_over(self.name)

    async def aclose(self) -> None:
        self._cleanup.close()

    @contextlib.contextmanager
    def _transaction(self, begin: str = "BEGIN IMMEDIATE") -> Generator[sqlite3.Connection]:
        with self._refusing(), self._connection as connection:
            connection.execute(begin)
            yield connection

    @contextlib.contextmanager
    def _refusing(self) -> Generator[None]:
        try:
            yield
        except (sqlite3.Error, OSError) as error:
            raise refusal(self.name, f"cannot be used: {advice(error, self.path)}") from error


class SQLiteReader(SQLiteTransfer):
    """A `TransferSource` that leaves the file and its log as they are, and needs no right to write them."""

    def sample_rows(self, prefix_of: Callable[[str], str]) -> list[str]:
        """Return the names of the rows, but of those with one prefix only the first. This opens and closes the file."""
        found: list[str] = []
        with self._refusing(), self._cleanup:
            with _opening:
                self._connect()
            if "ringcast_state" not in self._tables():
                return found
            after = ""
            query = "SELECT id FROM ringcast_state WHERE id > ? ORDER BY id LIMIT 1"
            while row := self._connection.execute(query, (after,)).fetchone():
                found.append(row[0])
                after = max(row[0], prefix_of(row[0]) + chr(sys.maxunicode))
        return found

    def _new_connection(self) -> sqlite3.Connection:
        if Path(f"{self.path}-wal").exists():
            option = "mode=ro"  # or the last connection to close would move the log into the file
        elif os.access(self.path, os.W_OK) and os.access(self.path.parent, os.W_OK):
            return super()._new_connection()  # a read-only connection would leave an empty log behind
        else:
            option = "immutable=1"  # no node has it open, and a log of this user's would lock the nodes out
        return sqlite3.connect(f"{self.path.as_uri()}?{option}", uri=True, isolation_level=None, timeout=_BUSY)
