"""The SQLite store's operations and SQL statements.

The statements must work on SQLite 3.24. In particular they cannot use `RETURNING`, which needs 3.35.
"""

import contextlib
import sqlite3
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import cache
from itertools import batched, chain
from typing import Any, cast

from ringcast.errors import StoreError

from ..interfaces import (
    AFTER_ARCHIVE,
    ARCHIVE,
    COMMITTED,
    FENCED,
    FLOOR,
    RECEIPT,
    UNFINISHED,
    Claim,
    Claimed,
    Entry,
    Head,
    Outcome,
    Row,
    Told,
    Write,
    Written,
    item_changes,
)
from ..item_ranges import RANGE_BYTES_MAX, RANGE_ITEMS_MAX, ItemRange, RangeItems
from .mark import PADDING_TABLE

PRUNE_SLICE = 250
"""Expired replies deleted in one transaction, during which all saves to the file wait."""
PRUNE_SLICE_IDLE = 2000
"""The size to which slices grow while this store saves nothing. Each slice costs a sync and a pause."""

_KEYS_MAX = 512
"""Maximum keys per query. Before SQLite 3.32, a statement has at most 999 parameters."""

_ROWS_MAX = 128
"""Maximum rows per statement, for the same reason."""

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
    """CREATE TABLE IF NOT EXISTS ringcast_item (
        id TEXT NOT NULL, key TEXT NOT NULL, value BLOB NOT NULL, PRIMARY KEY (id, key)) WITHOUT ROWID""",
    PADDING_TABLE,
)
FLOOR_TRIGGER = f"""CREATE TRIGGER IF NOT EXISTS ringcast_floor BEFORE INSERT ON ringcast_state WHEN new.view >= 0 BEGIN
    INSERT INTO ringcast_state (id, ver, lineage, view, owner)
    SELECT new.id, ver, lineage, view, '' FROM ringcast_state WHERE id = '{FLOOR}'
    AND NOT EXISTS (SELECT 1 FROM ringcast_state WHERE id = new.id)
    AND (SELECT id FROM ringcast_store) NOT LIKE '{UNFINISHED}%'; END"""
"""Lets the claim of a missing row meet a copy of `FLOOR`. The first removal creates it."""

_REMOVABLE = """SELECT s.id, s.ver, s.lineage, s.view
    FROM (VALUES {}) AS asked CROSS JOIN ringcast_state AS s ON s.id = asked.column1
    WHERE s.ver = asked.column2 AND s.payload IS NULL AND NOT EXISTS (SELECT 1 FROM ringcast_item WHERE id = s.id)"""
_RAISE_FLOOR = f"""INSERT INTO ringcast_state AS s (id, ver, lineage, view, owner) VALUES ('{FLOOR}', ?, ?, ?, '')
    ON CONFLICT (id) DO UPDATE SET ver = max(s.ver, excluded.ver), lineage = excluded.lineage,
    view = CASE WHEN s.lineage = excluded.lineage THEN max(s.view, excluded.view) ELSE excluded.view END"""
_LEFTOVERS = f"""SELECT id, (typeof(payload) = 'null' AND NOT EXISTS (
    SELECT 1 FROM ringcast_item WHERE id = s.id AND key >= '{ARCHIVE}' AND key < '{AFTER_ARCHIVE}')) OR EXISTS (
    SELECT 1 FROM ringcast_item WHERE id = s.id AND key > '{RECEIPT}') FROM ringcast_state AS s
    WHERE id > ? ORDER BY id LIMIT ?"""
_CLAIM = """INSERT INTO ringcast_state AS s (id, ver, lineage, view, owner) VALUES {}
    ON CONFLICT (id) DO UPDATE SET ver = s.ver + 1, lineage = excluded.lineage, view = excluded.view,
    owner = excluded.owner WHERE s.lineage <> excluded.lineage OR s.view <= excluded.view"""
_CLAIMED = "SELECT id, lineage, view, ver, schema, payload FROM ringcast_state WHERE id IN ({})"
_WRITE = """UPDATE ringcast_state SET ver = ver + 1, op_id = ?, schema = ?, payload = ?, due = ?
    WHERE id = ? AND ver = ?"""
_REMEMBER = "INSERT OR REPLACE INTO ringcast_reply (id, key, ver, reply, expires) VALUES {}"
_SET_ITEMS = """INSERT INTO ringcast_item (id, key, value) VALUES {}
    ON CONFLICT (id, key) DO UPDATE SET value = excluded.value"""
_KEEP = """DELETE FROM ringcast_reply WHERE id = ? AND ver < (
    SELECT ver FROM ringcast_reply WHERE id = ? ORDER BY ver DESC LIMIT 1 OFFSET ? - 1)"""
_DUE = """SELECT due, id FROM ringcast_state WHERE due IS NOT NULL AND due < ? AND (due, id) > (?, ?)
    ORDER BY due, id LIMIT ?"""
_PRUNE = """DELETE FROM ringcast_reply WHERE (id, key) IN (
    SELECT id, key FROM ringcast_reply WHERE expires <= ? LIMIT ?)"""
_READ_ROWS = """SELECT s.id, s.ver, s.owner, s.op_id, s.schema, s.payload, s.due, i.value
    FROM (VALUES {}) AS asked CROSS JOIN ringcast_state AS s ON s.id = asked.column1
    LEFT JOIN ringcast_item AS i ON i.id = s.id AND i.key = asked.column2"""
_READ_ROW_STARTS = _READ_ROWS.replace("s.payload", "substr(s.payload, 1, asked.column3)")
_IS_IN_RANGE = "id = asked.column2 AND key >= asked.column3 AND key < asked.column4"
_SMALL_RANGES = f"""SELECT asked.column1 FROM (VALUES {{}}) AS asked WHERE (
    SELECT count(*) <= {RANGE_ITEMS_MAX} AND total(size) <= {RANGE_BYTES_MAX}
    FROM (SELECT length(value) AS size FROM ringcast_item WHERE {_IS_IN_RANGE} LIMIT {RANGE_ITEMS_MAX + 1}))"""
_ITEMS_IN_RANGES = f"""SELECT asked.column1, key, value
    FROM (VALUES {{}}) AS asked CROSS JOIN ringcast_item ON {_IS_IN_RANGE}"""
_HEADS = """SELECT id, ver, owner, op_id, coalesce(length(payload), 0) FROM ringcast_state WHERE id >= ? AND id < ?
    ORDER BY id LIMIT ?"""
_OF_ENTRIES = """FROM ringcast_item AS i CROSS JOIN ringcast_state AS s ON s.id = CAST(i.value AS TEXT)
    WHERE i.id = ? AND i.key >= ? AND i.key < ? ORDER BY i.key {} LIMIT ?"""
_ENTRIES = f"SELECT i.key, s.id, s.schema, s.payload {_OF_ENTRIES}"
_ENTRY_SIZES = f"SELECT coalesce(length(s.payload), 0) {_OF_ENTRIES}"

_ROWS = """INSERT INTO ringcast_state AS old (id, ver, op_id, schema, payload, due, lineage, view, owner) VALUES {}
    ON CONFLICT (id) DO UPDATE SET ver = ver + 1, op_id = excluded.op_id, schema = excluded.schema,
    payload = excluded.payload, due = excluded.due WHERE old.ver = excluded.ver"""
"""Update many rows with an upsert, which looks up each row once. `UPDATE … FROM` takes a third longer.

If a row is missing, a trigger in `TABLES` aborts the statement, and each write is tried alone.
"""
_ROW = "(?,?,?,?,?,?,'',-1,'')"


@dataclass(slots=True)
class SQLiteOperation:
    """One operation on the database."""

    work: Callable[..., Any]
    """Performs the operation on a connection. With a `request`, it maps a list of requests to their results."""
    callback: Told[Any]
    """Receives the result on the loop's thread."""
    pages: int = 0
    """Estimated WAL pages written, or 0 for a read."""
    if_unknown: Callable[[str], Any] | None = None
    """Builds the result for an unknown outcome. If None, an unknown outcome is an error."""
    request: Write | Claim | None = None
    """The write or claim. Consecutive ones of the same kind share their statements."""


Answer = tuple[Told[Any], Any, "StoreError | None"]


def store_id(connection: sqlite3.Connection) -> str:
    """Return the store's id."""
    return cast("str", connection.execute("SELECT id FROM ringcast_store").fetchone()[0])


def claiming(claim: Claim, callback: Told[Claimed | None]) -> SQLiteOperation:
    """Return an operation that claims a row."""
    return SQLiteOperation(_claim_rows, callback, 2, request=claim)


def _claim_rows(connection: sqlite3.Connection, claims: list[Claim]) -> list[Claimed | None]:
    if len({claim.id for claim in claims}) < len(claims):  # claims of the same row must run in order
        return [_claim_rows(connection, [claim])[0] for claim in claims]
    _insert(connection, _CLAIM, "(?,1,?,?,?)", [(one.id, one.lineage, one.view, one.owner) for one in claims])
    cursors = _in_bulk(connection, _CLAIMED, "?", [(claim.id,) for claim in claims])
    found = {row[:3]: Claimed(*row[3:]) for cursor in cursors for row in cursor}
    return [found.get((claim.id, claim.lineage, claim.view)) for claim in claims]  # a refused row has another view


def writing(write: Write, callback: Told[Written]) -> SQLiteOperation:
    """Return an operation that writes a row."""
    # Count the row's page, its overflow pages, the reminder index, and each reply with its indexes.
    pages = 1 + len(write.payload or b"") // _PAGE
    if write.due is not None:
        pages += 2
    if write.items:
        size = sum(len(write.id) + len(key) + len(value or b"") for key, value in write.items)
        pages += min(len(write.items), 4) + 2 * size // _PAGE  # the keys of a large write are mostly adjacent
    return SQLiteOperation(
        _write_rows, callback, pages + 3 * len(write.replies) + len(write.entries), _is_unknown, write
    )


def reply(id: str, key: str, now: float, connection: sqlite3.Connection) -> bytes | None:
    """Look up a stored reply."""
    statement = "SELECT reply FROM ringcast_reply WHERE id = ? AND key = ? AND expires > ?"
    found = connection.execute(statement, (id, key, now)).fetchone()
    return None if found is None else cast("bytes", found[0])


def reply_keys(id: str, now: float, after: str, limit: int, connection: sqlite3.Connection) -> list[str]:
    """Return a sorted page of the keys of a row's unexpired replies."""
    statement = "SELECT key FROM ringcast_reply WHERE id = ? AND key > ? AND +expires > ? ORDER BY key LIMIT ?"
    return [key for (key,) in connection.execute(statement, (id, after, now, limit))]


def due(
    before: float, after: tuple[float, str] | None, limit: int, connection: sqlite3.Connection
) -> list[tuple[float, str]]:
    """Return a page of rows with reminders that are due."""
    return connection.execute(_DUE, (before, *(after or (float("-inf"), "")), limit)).fetchall()


def prune(now: float, limit: int, connection: sqlite3.Connection) -> int:
    """Delete up to `limit` expired replies and return their number."""
    return connection.execute(_PRUNE, (now, limit)).rowcount


def items(id: str, after: str | None, limit: int, connection: sqlite3.Connection) -> list[tuple[str, bytes]]:
    """Return a page of a row's items."""
    statement = "SELECT key, value FROM ringcast_item WHERE id = ? AND key > ? ORDER BY key LIMIT ?"
    return connection.execute(statement, (id, after or "", limit)).fetchall()


def find_items(id: str, keys: Sequence[str], connection: sqlite3.Connection) -> dict[str, bytes]:
    """Return the items of a row that have one of these keys."""
    found: dict[str, bytes] = {}
    for part in batched(keys, _KEYS_MAX, strict=False):
        statement = f"SELECT key, value FROM ringcast_item WHERE id = ? AND key IN ({','.join('?' * len(part))})"
        found.update(connection.execute(statement, (id, *part)))
    return found


def small_ranges(ranges: Sequence[ItemRange], connection: sqlite3.Connection) -> list[RangeItems]:
    """Find out which ranges are small, and then read those. One that grows in between is still read whole."""
    numbered = [(place, *one) for place, one in enumerate(ranges)]
    small: dict[int, list[tuple[str, bytes]]] = {}
    for cursor in _in_bulk(connection, _SMALL_RANGES, "(?,?,?,?)", numbered):
        for (place,) in cursor:
            small[place] = []
    for cursor in _in_bulk(connection, _ITEMS_IN_RANGES, "(?,?,?,?)", [numbered[place] for place in small]):
        for place, key, value in cursor:
            small[place].append((key, value))
    return [sorted(small[place]) if place in small else None for place in range(len(ranges))]


def ids(first: str, limit: int, connection: sqlite3.Connection) -> list[tuple[str, bool]]:
    """Return a sorted page of row ids from `first` on, each with whether the row has a state."""
    statement = "SELECT id, typeof(payload) <> 'null' FROM ringcast_state WHERE id >= ? ORDER BY id LIMIT ?"
    return connection.execute(statement, (first, limit)).fetchall()


def read_rows(ids: Sequence[str], item: str, connection: sqlite3.Connection) -> list[Row]:
    """Return the rows that exist, each with one of its items."""
    cursors = _in_bulk(connection, _READ_ROWS, "(?,?)", [(id, item) for id in ids])
    return [Row(*row) for cursor in cursors for row in cursor]


def read_row_starts(ids: Sequence[str], item: str, size: int, connection: sqlite3.Connection) -> list[Row]:
    """Return what `read_rows` does, with each payload cut after `size` bytes."""
    cursors = _in_bulk(connection, _READ_ROW_STARTS, "(?,?,?)", [(id, item, size) for id in ids])
    return [Row(*row) for cursor in cursors for row in cursor]


def heads(prefix: str, after: str, limit: int, connection: sqlite3.Connection) -> list[Head]:
    """Return a sorted page of the rows with a prefix."""
    return connection.execute(_HEADS, (max(prefix, after + "\x01"), prefix + "\U0010ffff", limit)).fetchall()


def entries(id: str, low: str, high: str, limit: int, reverse: bool, connection: sqlite3.Connection) -> list[Entry]:
    """Return a page of an index's entries, with their rows."""
    return connection.execute(_ENTRIES.format("DESC" if reverse else ""), (id, low, high, limit)).fetchall()


def entry_sizes(
    asked: tuple[str, str, str, int], reverse: bool, enough: int, connection: sqlite3.Connection
) -> list[int]:
    """Return the lengths of the payloads of `entries`. It stops early, because SQLite reads a row to find it."""
    sizes: list[int] = []
    with contextlib.closing(connection.execute(_ENTRY_SIZES.format("DESC" if reverse else ""), asked)) as rows:
        for (size,) in rows:
            sizes.append(size)
            if (enough := enough - size) < 0:
                break
    return sizes


def count_entries(id: str, low: str, high: str, connection: sqlite3.Connection) -> int:
    """Count the entries in a range."""
    statement = "SELECT count(*) FROM ringcast_item WHERE id = ? AND key >= ? AND key < ?"
    return cast("int", connection.execute(statement, (id, low, high)).fetchone()[0])


def guard_floor(connection: sqlite3.Connection) -> None:
    """Create `FLOOR_TRIGGER` in a file that has got its floor from a copy."""
    if connection.execute("SELECT 1 FROM ringcast_state WHERE id = ?", (FLOOR,)).fetchone():
        connection.execute(FLOOR_TRIGGER)


def remove_rows(rows: Sequence[tuple[str, int]], with_replies: bool, connection: sqlite3.Connection) -> list[str]:
    """Remove the empty rows that have these versions, and raise the floor."""
    found = [row for cursor in _in_bulk(connection, _REMOVABLE, "(?,?)", rows) for row in cursor]
    if found:
        connection.execute(FLOOR_TRIGGER)
        newest = max(found, key=lambda row: row[3])
        connection.execute(_RAISE_FLOOR, (max(row[1] for row in found), *newest[2:]))
    for table in ("ringcast_state", "ringcast_reply") if with_replies else ("ringcast_state",):
        _insert(connection, f"DELETE FROM {table} WHERE id IN ({{}})", "?", [row[:1] for row in found])
    return [row[0] for row in found]


def remove_items(items: Sequence[tuple[str, str, bytes]], connection: sqlite3.Connection) -> None:
    """Remove the items that have these values."""
    marks = "(id = ? AND key = ? AND value = ?)"
    for part in batched(items, _ROWS_MAX, strict=False):
        connection.execute(f"DELETE FROM ringcast_item WHERE {' OR '.join([marks] * len(part))}", [*chain(*part)])


def leftovers(after: str, limit: int, connection: sqlite3.Connection) -> list[tuple[str, bool]]:
    """Return a sorted page of row ids, each with whether the row is empty or has receipts."""
    return connection.execute(_LEFTOVERS, (after, limit)).fetchall()


def _is_unknown(why: str) -> Written:
    return Written(Outcome.UNKNOWN, why)


def write_row(write: Write, connection: sqlite3.Connection) -> Written:
    """Write one row, without its replies and items."""
    parts = write.op_id, write.schema, write.payload, write.due, write.id, write.ver
    return COMMITTED if connection.execute(_WRITE, parts).rowcount else _found(write, connection)


def _found(write: Write, connection: sqlite3.Connection) -> Written:
    """Return a write's outcome by checking whether the row holds its `op_id`."""
    found = connection.execute("SELECT op_id FROM ringcast_state WHERE id = ?", (write.id,)).fetchone()
    return COMMITTED if found is not None and found[0] == write.op_id else FENCED


def _write_rows(connection: sqlite3.Connection, writes: list[Write]) -> list[Written]:
    if len(writes) == 1:
        outcomes = [write_row(writes[0], connection)]
    elif len({write.id for write in writes}) < len(writes):  # writes of the same row must run in order
        return [_write_rows(connection, [write])[0] for write in writes]
    elif _insert(connection, _ROWS, _ROW, [write[:6] for write in writes]) == len(writes):
        outcomes = [COMMITTED] * len(writes)
    else:
        outcomes = [_found(write, connection) for write in writes]
    # A retry that finds its own `op_id` is still the row's last write, so repeating its other changes is harmless.
    pairs = zip(writes, outcomes, strict=True)
    if more := [write for write, outcome in pairs if (write.replies or write.items) and outcome is COMMITTED]:
        _remember(connection, more)
        _change_items(connection, more)
    return outcomes


def _remember(connection: sqlite3.Connection, writes: list[Write]) -> None:
    if replies := [(it.id, one.key, it.ver + 1, one.reply, one.expires) for it in writes for one in it.replies]:
        _insert(connection, _REMEMBER, "(?,?,?,?,?)", replies)
        connection.executemany(_KEEP, [(it.id, it.id, it.keep) for it in writes if it.keep is not None])


def _change_items(connection: sqlite3.Connection, writes: list[Write]) -> None:
    changes = [change for write in writes for change in item_changes(write)]
    _insert(connection, _SET_ITEMS, "(?,?,?)", [change for change in changes if change[2] is not None])
    if deleted := [change[:2] for change in changes if change[2] is None]:
        connection.executemany("DELETE FROM ringcast_item WHERE id = ? AND key = ?", deleted)


def _insert(connection: sqlite3.Connection, statement: str, marks: str, rows: Sequence[tuple[Any, ...]]) -> int:
    """Run `_in_bulk`, and return the number of changed rows."""
    return sum(cursor.rowcount for cursor in _in_bulk(connection, statement, marks, rows))


def _in_bulk(
    connection: sqlite3.Connection, statement: str, marks: str, rows: Sequence[tuple[Any, ...]]
) -> Iterator[sqlite3.Cursor]:
    """Run a statement for many rows at a time, each with the placeholders `marks`.

    `executemany` would compete with the event loop for the GIL after each row.
    """
    start = 0
    while left := len(rows) - start:
        count = min(1 << (left.bit_length() - 1), _ROWS_MAX)  # powers of two fit the statement cache
        yield connection.execute(_repeated(statement, marks, count), [*chain(*rows[start : start + count])])
        start += count


@cache
def _repeated(statement: str, marks: str, count: int) -> str:
    return statement.format(",".join([marks] * count))
