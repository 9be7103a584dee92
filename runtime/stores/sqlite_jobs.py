"""What there is to do in an SQLite file: jobs, and the statements that they are done with.

They keep to what SQLite 3.24 knows: among others there is no `RETURNING`, which came with 3.35.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any, cast

from .interfaces import COMMITTED, FENCED, Claim, Claimed, Outcome, Told, Write, Written
from .sqlite_mark import BEGINNING

if TYPE_CHECKING:
    from ringcast.errors import StoreError

__all__ = [
    "PARAMETERS",
    "TABLES",
    "Answer",
    "Job",
    "claiming",
    "due",
    "prune",
    "replying",
    "store_id",
    "write_row",
    "write_rows",
    "writing",
]

_PAGE = 4096
TABLES = (
    """CREATE TABLE IF NOT EXISTS ringcast_state (
        id TEXT PRIMARY KEY, ver INTEGER NOT NULL, lineage TEXT NOT NULL, view INTEGER NOT NULL, owner TEXT NOT NULL,
        op_id BLOB, schema INTEGER NOT NULL DEFAULT 0, payload BLOB, due REAL) WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS ringcast_due ON ringcast_state (due, id) WHERE due IS NOT NULL",
    """CREATE TABLE IF NOT EXISTS ringcast_reply (
        id TEXT NOT NULL, key TEXT NOT NULL, ver INTEGER NOT NULL, reply BLOB NOT NULL, expires REAL NOT NULL,
        PRIMARY KEY (id, key)) WITHOUT ROWID""",
    "CREATE INDEX IF NOT EXISTS ringcast_reply_age ON ringcast_reply (id, ver)",
    "CREATE INDEX IF NOT EXISTS ringcast_reply_expires ON ringcast_reply (expires)",
    """CREATE TRIGGER IF NOT EXISTS ringcast_unclaimed AFTER INSERT ON ringcast_state WHEN new.view < 0
        BEGIN SELECT RAISE(ABORT, 'a row is written that nobody has claimed'); END""",
    "CREATE TABLE IF NOT EXISTS ringcast_store (one INTEGER PRIMARY KEY CHECK (one = 1), id TEXT NOT NULL)",
    BEGINNING,
)
_CLAIM = """INSERT INTO ringcast_state AS s (id, ver, lineage, view, owner) VALUES (?, 1, ?, ?, ?)
    ON CONFLICT (id) DO UPDATE SET ver = s.ver + 1, lineage = excluded.lineage, view = excluded.view,
    owner = excluded.owner WHERE s.lineage <> excluded.lineage OR s.view <= excluded.view"""
_CLAIMED = "SELECT ver, schema, payload FROM ringcast_state WHERE id = ?"
_WRITE = """UPDATE ringcast_state SET ver = ver + 1, op_id = ?, schema = ?, payload = ?, due = ?
    WHERE id = ? AND ver = ?"""
_REMEMBER = "INSERT OR REPLACE INTO ringcast_reply (id, key, ver, reply, expires) VALUES (?, ?, ?, ?, ?)"
_KEEP = """DELETE FROM ringcast_reply WHERE id = ? AND ver <= coalesce(
    (SELECT ver FROM ringcast_reply WHERE id = ? ORDER BY ver DESC LIMIT 1 OFFSET ?), -1)"""
_DUE = """SELECT due, id FROM ringcast_state WHERE due IS NOT NULL AND due < ? AND (due, id) > (?, ?)
    ORDER BY due, id LIMIT ?"""


_ROWS = """INSERT INTO ringcast_state AS old (id, ver, op_id, schema, payload, due, lineage, view, owner) VALUES {}
    ON CONFLICT (id) DO UPDATE SET ver = ver + 1, op_id = excluded.op_id, schema = excluded.schema,
    payload = excluded.payload, due = excluded.due WHERE old.ver = excluded.ver"""
"""Written so, each row is looked up once; by `UPDATE … FROM` it takes a third longer. All of them are there, for they
were claimed, and `TABLES` has a trigger that refuses the statement if one is not."""
_ROW = "(?,?,?,?,?,?,'',-1,'')"
PARAMETERS = _ROW.count("?")
"""Parameters for each row that is written by one statement."""


@dataclass(slots=True)
class Job:
    """Something to do."""

    work: Callable[[sqlite3.Connection], Any]
    """Does it; of what is a `row` nothing is left to do."""
    told: Told[Any]
    """Is told the result, on the loop's thread."""
    pages: int = 0
    """Pages of the log that it takes, about; 0 if it only reads."""
    if_unknown: Callable[[str], Any] | None = None
    """Makes the result of an unknown outcome; None if that is an error."""
    is_short: bool = True
    """Whether it reads and writes a row or two."""
    row: Write | None = None
    """What it is, if it is no more than the write of one row: such are written together."""


Answer = tuple[Told[Any], Any, "StoreError | None"]


def store_id(connection: sqlite3.Connection) -> str:
    """Return the store's id."""
    return cast("str", connection.execute("SELECT id FROM ringcast_store").fetchone()[0])


def claiming(claim: Claim, told: Told[Claimed | None]) -> Job:
    """Return the job that is a claim."""

    def work(connection: sqlite3.Connection) -> Claimed | None:
        parts = claim.id, claim.lineage, claim.view, claim.owner
        if not connection.execute(_CLAIM, parts).rowcount:
            return None
        rows = connection.execute(_CLAIMED, (claim.id,)).fetchall()  # all of it: an open cursor would hold the lock
        return Claimed(*rows[0])

    return Job(work, told, pages=2)


def writing(write: Write, told: Told[Written]) -> Job:
    """Return the job that is a write."""
    # The row's own, those that it spills over, those of the index of reminders, and of each reply and its indexes.
    pages = 1 + len(write.payload or b"") // _PAGE
    if write.due is not None:
        pages += 2
    if not write.replies:
        return Job(_nothing, told, pages, _is_unknown, True, write)
    return Job(partial(write_row, write), told, pages + 3 * len(write.replies), _is_unknown)


def replying(id: str, key: str, now: float, told: Told[bytes | None]) -> Job:
    """Return the job that looks for a remembered reply."""

    def work(connection: sqlite3.Connection) -> bytes | None:
        statement = "SELECT reply FROM ringcast_reply WHERE id = ? AND key = ? AND expires > ?"
        found = connection.execute(statement, (id, key, now)).fetchone()
        return None if found is None else cast("bytes", found[0])

    return Job(work, told)


def due(
    before: float, after: tuple[float, str] | None, limit: int, connection: sqlite3.Connection
) -> list[tuple[float, str]]:
    """Return a page of rows with reminders that are due."""
    return connection.execute(_DUE, (before, *(after or (float("-inf"), "")), limit)).fetchall()


def prune(now: float, connection: sqlite3.Connection) -> int:
    """Forget replies that have expired; return how many."""
    return connection.execute("DELETE FROM ringcast_reply WHERE expires <= ?", (now,)).rowcount


def _nothing(connection: sqlite3.Connection) -> None:
    """Do nothing."""


def _is_unknown(why: str) -> Written:
    return Written(Outcome.UNKNOWN, why)


def write_row(write: Write, connection: sqlite3.Connection) -> Written:
    """Write a row by one statement, and the replies to remember with it."""
    parts = write.op_id, write.schema, write.payload, write.due, write.id, write.ver
    if connection.execute(_WRITE, parts).rowcount:
        if write.replies:
            _remember(connection, write)
        return COMMITTED
    return _found(write, connection)


def _found(write: Write, connection: sqlite3.Connection) -> Written:
    """Return what became of a write that a row did not take: it may have it already."""
    found = connection.execute("SELECT op_id FROM ringcast_state WHERE id = ?", (write.id,)).fetchone()
    return COMMITTED if found is not None and found[0] == write.op_id else FENCED


def write_rows(connection: sqlite3.Connection, rows: list[Write]) -> Sequence[Written]:
    """Write rows by one statement: while it runs, other threads do."""
    if len(rows) == 1 or len({row.id for row in rows}) < len(rows):  # of two of one row, either might be taken
        return [write_row(row, connection) for row in rows]
    parts: list[Any] = []
    for row in rows:
        parts += (row.id, row.ver, row.op_id, row.schema, row.payload, row.due)
    size = 1 << (len(rows) - 1).bit_length()  # few sizes, so the statements are there
    parts += (rows[-1].id, -1, None, 0, None, None) * (size - len(rows))  # of no row is this the version
    if connection.execute(_ROWS.format(",".join([_ROW] * size)), parts).rowcount == len(rows):
        return [COMMITTED] * len(rows)
    return [_found(row, connection) for row in rows]


def _remember(connection: sqlite3.Connection, write: Write) -> None:
    ver = write.ver + 1
    connection.executemany(_REMEMBER, [(write.id, one.key, ver, one.reply, one.expires) for one in write.replies])
    if write.keep is not None:
        connection.execute(_KEEP, (write.id, write.id, write.keep))
