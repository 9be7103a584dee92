"""Detect an incomplete copy of an SQLite file, or a WAL that belongs to another file.

Commits go to the WAL (``…-wal``) and reach the main file at a checkpoint. A copy of a file in use therefore lacks the
latest writes, yet SQLite opens it without complaint. SQLite also applies any WAL that it finds beside a restored older
file. Two header fields reveal both cases:

==================  ========================  ====================  ====================
field               main file, while in use   seen through the WAL  after the last close
==================  ========================  ====================  ====================
``user_version``    the *mark* (`_marked`)    0                     0
``application_id``  the *generation*          the same              the same
==================  ========================  ====================  ====================

Each checkpoint writes the mark, copies the WAL into the file, and then writes 0 to the restarted WAL. Backups made
through SQLite (``.backup``, ``VACUUM INTO``) read the WAL, so they are complete and unmarked. A backup made between
those steps has the mark, but a different `schema_version` invalidates it. Each checkpoint also increments the
generation, so a file and a WAL with different generations do not belong together.

A file that also holds an application's tables is never marked, because many applications track their migrations in
``user_version``.

References:
    SQLite documentation, "Database File Format", 1.3 (the header) and 4 (the WAL); "How To Corrupt An SQLite Database
    File", 2.2: closing any descriptor of a file releases all of the process's locks on it. This module therefore reads
    with `read_start`.
"""

import contextlib
import os
import random
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path
from time import sleep
from typing import NamedTuple

from ringcast.system.files import read_start, remove
from ringcast.system.locks import lock

_LENGTH = 100
"""Size of the file header in bytes."""

_PAGE_MOST = 1 << 16
"""Maximum page size in bytes."""

_MOST = (1 << 31) - 1

PADDING_TABLE = (
    "CREATE TABLE IF NOT EXISTS ringcast_log (one INTEGER PRIMARY KEY CHECK (one = 1), begins BLOB NOT NULL)"
)
"""A table of random padding, rewritten in the first transaction of each WAL.

Without it, that transaction would hold only the header page. If power fails while a new WAL overwrites the old one, a
disk that reorders writes may keep just the old WAL header and first frame. SQLite would take that stale page as
current.
"""


RetryBusy = Callable[[Callable[[], object]], object]


class Header(NamedTuple):
    """The header fields ``user_version``, ``application_id`` and ``schema_version``."""

    mark: int
    generation: int
    schema: int

    @property
    def is_in_use(self) -> bool:
        """Whether the header is marked, which means that the file is incomplete without its WAL."""
        return self.generation > 0 and self.mark == _marked(self.schema, self.generation)


def _marked(schema: int, generation: int) -> int:
    """Return the mark of a file in use. It is unlikely to equal a migration number, and changes with the schema."""
    return (schema + generation) % _MOST + 1


NONE = Header(0, -1, 0)
"""The header of an empty or non-SQLite file."""


def read_header(path: Path) -> Header | None:
    """Return the main file's header, ignoring the WAL, or None if it cannot be read."""
    try:
        header = read_start(path, _LENGTH)
    except OSError:
        return None
    if len(header) < _LENGTH or not header.startswith(b"SQLite format 3\0"):
        return NONE
    return Header(*(int.from_bytes(header[at : at + 4], "big") for at in (60, 68, 40)))


def _seen_by(connection: sqlite3.Connection) -> Header:
    """Return the header as a connection sees it, through the WAL."""
    is_own = not connection.in_transaction
    if is_own:
        connection.execute("BEGIN")  # read all fields from one snapshot
    try:
        fields = "user_version", "application_id", "schema_version"
        return Header(*(connection.execute(f"PRAGMA {name}").fetchone()[0] for name in fields))
    finally:
        if is_own:
            connection.execute("COMMIT")


def why_incomplete(path: Path) -> str:
    """Return why an unopened file is incomplete and how to fix that, or an empty string if it is complete."""
    log = Path(f"{path}-wal")
    if not _size(path) and _size(log) and not _size(path):  # check twice: another process may be creating both
        return _LOG_ALONE.format(path=path)
    for _ in range(100):
        file = read_header(path)
        written = _written(log)
        if file is None or file is NONE:
            return ""
        if not written:
            why = _WITHOUT_LOG if file.is_in_use and not _flag_file(path).exists() else ""
        else:
            both = _with_log(path, log)
            why = "" if both is None or _belong_together(file, both) else _OTHER_LOG
        if not why or (file, written) == (read_header(path), _written(log)):
            return why.format(path=path)
        sleep(0.02)  # another process wrote between the reads
    return ""  # the process that keeps writing has already checked the file


def _written(path: Path) -> tuple[int, ...]:
    """Return a file's inode, size and modification time, or an empty tuple if it is missing."""
    try:
        there = path.stat()
    except OSError:
        return ()
    return there.st_ino, there.st_size, there.st_mtime_ns


def _size(path: Path) -> int:
    found = _written(path)
    return found[1] if found else 0


def is_same_file(connection: sqlite3.Connection, path: Path) -> bool:
    """Return whether the file at a path is still the one that a connection has open."""
    for pause in (0.0, 0.005, 0.05):
        sleep(pause)  # another process may have run a checkpoint between the two reads
        both = _seen_by(connection)
        file = read_header(path)
        if file is None or _belong_together(file, both):
            return True
    return False


def _belong_together(file: Header, both: Header) -> bool:
    """Return whether a WAL was written for a given main file.

    Args:
        file: The main file's header.
        both: The header as seen through the WAL.
    """
    newest = both.generation
    generations = (newest, newest - 1, 0) if both.mark else (newest,)  # a visible mark means an unfinished checkpoint
    return file.generation in generations and file.schema <= both.schema


def _with_log(path: Path, log: Path) -> Header | None:
    """Return the header as seen through the WAL, using copies of the WAL and of the file's first page.

    Opening the original could damage it, because SQLite runs a checkpoint on close.
    """
    import shutil
    import tempfile

    try:
        with tempfile.TemporaryDirectory(prefix=".ringcast-", dir=path.parent) as folder:
            copy = Path(folder) / "file"
            copy.write_bytes(read_start(path, _PAGE_MOST))
            os.truncate(copy, path.stat().st_size)
            shutil.copyfile(log, f"{copy}-wal")
            with contextlib.closing(sqlite3.connect(copy)) as connection:
                return _seen_by(connection)
    except OSError, sqlite3.Error:
        return None


def mark(connection: sqlite3.Connection, path: Path, retry_busy: RetryBusy) -> None:
    """Checkpoint the WAL as far as readers allow, and leave the main file marked.

    Args:
        connection: A connection to the file, outside any transaction.
        path: The database file.
        retry_while_locked: Retries a function while the database is locked.
    """
    with _checkpoint_lock(path) as has_lock:
        if not has_lock:
            return  # another process is running a checkpoint
        seen = _seen_by(connection)
        if _is_shared(connection, seen):
            connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
            return
        _flag_file(path).touch()
        newest = seen.generation % _MOST + 1 if seen.generation else random.randrange(1, _MOST)
        try:
            retry_busy(lambda: _write(connection, _marked(seen.schema, newest), newest))
        except sqlite3.Error:  # the disk may be full; after a checkpoint the WAL reuses its space
            connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
            retry_busy(lambda: _write(connection, _marked(seen.schema, newest), newest))
        try:
            connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        finally:
            _clear_mark(connection, path, retry_busy)


def _is_shared(connection: sqlite3.Connection, seen: Header) -> bool:
    """Return whether the header fields belong to an application that shares the file."""
    has_tables = """SELECT EXISTS (SELECT 1 FROM sqlite_master
        WHERE name NOT GLOB 'ringcast_*' AND name NOT GLOB 'sqlite_*')"""
    if connection.execute(has_tables).fetchone()[0]:
        return True
    has_begun = "SELECT EXISTS (SELECT 1 FROM ringcast_log)"  # true if the store has marked the file before
    return bool(seen.mark or seen.generation) and not connection.execute(has_begun).fetchone()[0]


def is_mark_cleared(connection: sqlite3.Connection, path: Path, retry_busy: RetryBusy) -> bool:
    """Return whether the mark is cleared in the WAL, so that the checkpoint on close leaves the file unmarked.

    If a crash or a full disk left the mark set, try to clear it first.
    """
    try:
        with _checkpoint_lock(path) as has_lock:
            if has_lock and _seen_by(connection).is_in_use:
                _clear_mark(connection, path, retry_busy)
    except FileNotFoundError:
        return True  # there is no WAL to checkpoint
    except sqlite3.Error, OSError:
        return False
    return True


def _clear_mark(connection: sqlite3.Connection, path: Path, retry_busy: RetryBusy) -> None:
    file = read_header(path)
    generation = _seen_by(connection).generation if file is None else file.generation
    retry_busy(lambda: _write(connection, 0, generation))
    remove(_flag_file(path))


def _flag_file(path: Path) -> Path:
    """Return the path of a flag file that exists while the mark is visible through the WAL.

    If all nodes are killed at that point and a tool then closes the database cleanly, the file is marked but complete.
    """
    return Path(f"{path}-mark")


@contextlib.contextmanager
def _checkpoint_lock(path: Path) -> Iterator[bool]:
    """Try to take the cross-process checkpoint lock, and yield whether it was acquired."""
    with open(f"{path}-wal", "rb") as log:
        try:
            lock(log.fileno())
        except BlockingIOError:
            yield False
        else:
            yield True


def _write(connection: sqlite3.Connection, mark: int, generation: int) -> None:
    connection.execute("BEGIN IMMEDIATE")
    try:
        connection.execute(f"PRAGMA user_version = {mark}")
        connection.execute(f"PRAGMA application_id = {generation}")
        if not mark:
            connection.execute("INSERT OR REPLACE INTO ringcast_log VALUES (1, randomblob(9000))")
        connection.execute("COMMIT")
    except BaseException:
        with contextlib.suppress(sqlite3.Error):
            connection.execute("ROLLBACK")
        raise


_BACKUP_ADVICE = 'Make copies of a file that is in use with: sqlite3 {path} ".backup COPY"'
_WITHOUT_LOG = (
    "is a copy that was made while the file was in use, without its log, so what was saved last is missing. Put the "
    "log beside it, as {path}-wal, or take another copy. To continue with what is there: "
    f'sqlite3 {{path}} "PRAGMA user_version = 0". {_BACKUP_ADVICE}'
)
_LOG_ALONE = (
    "is gone or empty, and its log is still there: {path}-wal. Restore the file that the log belongs to; "
    "to start with an empty store, move {path}-wal and {path}-shm away"
)
_OTHER_LOG = (
    "and the log beside it, {path}-wal, do not belong together: one of them was replaced. If the file is a backup "
    "that is to be used, move {path}-wal and {path}-shm away; otherwise restore the file that the log belongs to. "
    f"{_BACKUP_ADVICE}"
)
