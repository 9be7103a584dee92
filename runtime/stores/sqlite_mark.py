"""Whether an SQLite file is all there is of it, and whether the log beside it is its own.

What is committed stands in the log (``…-wal``) first, and is copied back into the file later. So a file that is copied
while it is in use lacks what was saved last, and SQLite opens such a copy without a word. It also takes any log that it
finds beside a file, though somebody has put an older file there. Both are told by marks in the file's header:

========================  ==============================  ======================  ===========================
field                     in the file, while it is used   as its users see it     after the last one has ended
========================  ==============================  ======================  ===========================
``user_version``          `_marked` of the others         0                       0
``application_id``        the *generation*                the same                the same
========================  ==============================  ======================  ===========================

The users see the header that is in the log. So whatever is made of what SQLite reads (``.backup``, ``VACUUM INTO``)
has 0 in its first field, and is whole. To have it so, each copy back writes the mark, copies the log back, and writes
0 into the log, which begins anew. A backup that is made just between them has the mark, but another `schema_version`.
The generation is one more after each copy back: a file and a log that do not have the same one are not of one time.

The first release knows nothing of this, and works with the file. What it copies back is not marked. Nor is a file in
which an application has tables of its own, beside those of the store: many keep the version of their tables in
``user_version``, and would begin their migrations anew.

References:
    SQLite documentation, "Database File Format", 1.3 (the header) and 4 (the log); "How To Corrupt An SQLite Database
    File", 2.2: who closes a file takes the locks from all of the process that have it open. So it is read here by a
    descriptor that is open already, if there is one.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import random
import sqlite3
from collections.abc import Callable, Iterator
from pathlib import Path
from time import sleep
from typing import NamedTuple

__all__ = ["BEGINNING", "Head", "head_of", "is_its_own", "is_settled", "mark", "not_whole"]

_LENGTH = 100
"""Bytes of a file's header."""

_PAGE_MOST = 1 << 16
"""Bytes of a page, at most."""

_MOST = (1 << 31) - 1

_descriptors: dict[Path, int] = {}
"""By which descriptor a file was read last."""

BEGINNING = "CREATE TABLE IF NOT EXISTS ringcast_log (one INTEGER PRIMARY KEY CHECK (one = 1), begins BLOB NOT NULL)"
"""A table with bytes that nobody reads, which are new in the first transaction of each log.

That one would else be of a single page, the header's. While a log is written over its predecessor, and the power is
cut, a disk that has not kept the order of what was synced may have the old header of the log, the first frame whole,
and no more: an old page would be taken for the newest.
"""


Patiently = Callable[[Callable[[], object]], object]


class Head(NamedTuple):
    """What is looked at of a header; see the module."""

    mark: int
    generation: int
    schema: int

    @property
    def is_in_use(self) -> bool:
        """Whether there was more in a log."""
        return self.generation > 0 and self.mark == _marked(self.schema, self.generation)


def _marked(schema: int, generation: int) -> int:
    """Return the mark of a file in use: no number that people count up to, and after a change of tables another one."""
    return (schema + generation) % _MOST + 1


NONE = Head(0, -1, 0)
"""Of a file that is none of SQLite's, or has nothing in it yet."""


def head_of(path: Path) -> Head | None:
    """Return what the file itself says, whatever its log has; None if it cannot be known."""
    try:
        header = _first(path, _LENGTH)
    except OSError:
        return None
    if len(header) < _LENGTH or not header.startswith(b"SQLite format 3\0"):
        return NONE
    return Head(*(int.from_bytes(header[at : at + 4], "big") for at in (60, 68, 40)))


def _first(path: Path, length: int) -> bytes:
    """Return the first bytes of a file, and take nobody's locks; see the module's references."""
    there = os.stat(path)
    found = _descriptors.get(path)
    if found is None or not _leads_to(found, there):
        found = next((fd for fd in map(int, os.listdir("/dev/fd")) if _leads_to(fd, there)), None)
    if found is None:
        _descriptors.pop(path, None)
        with path.open("rb") as file:
            return file.read(length)
    _descriptors[path] = found
    return os.pread(found, length, 0)


def _leads_to(descriptor: int, there: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), there)
    except OSError:
        return False


def _seen_by(connection: sqlite3.Connection) -> Head:
    """Return the header as SQLite's users see it."""
    is_own = not connection.in_transaction
    if is_own:
        connection.execute("BEGIN")  # all of it at one time
    try:
        fields = "user_version", "application_id", "schema_version"
        return Head(*(connection.execute(f"PRAGMA {name}").fetchone()[0] for name in fields))
    finally:
        if is_own:
            connection.execute("COMMIT")


def not_whole(path: Path) -> str:
    """Return why a file that is about to be opened has lost something, and what to do; nothing if it is whole."""
    log = Path(f"{path}-wal")
    if not _size(path) and _size(log) and not _size(path):  # the last, for another process may just have made both
        return _LOG_ALONE.format(path=path)
    for _ in range(100):
        file, written = head_of(path), _written(log)
        if file is None or file is NONE:
            return ""
        if not written:
            why = _WITHOUT_LOG if file.is_in_use and not _witness(path).exists() else ""
        else:
            both = _with_log(path, log)
            why = "" if both is None or _belong_together(file, both) else _OTHER_LOG
        if not why or (file, written) == (head_of(path), _written(log)):
            return why.format(path=path)
        sleep(0.02)  # others are writing: what was read is not of one time
    return ""  # they still are, and have looked themselves


def _written(path: Path) -> tuple[int, ...]:
    """Return what changes when a file is written; nothing if there is none."""
    try:
        there = path.stat()
    except OSError:
        return ()
    return there.st_ino, there.st_size, there.st_mtime_ns


def _size(path: Path) -> int:
    found = _written(path)
    return found[1] if found else 0


def is_its_own(connection: sqlite3.Connection, path: Path) -> bool:
    """Whether the file at a path is still the one that a connection has open."""
    for pause in (0.0, 0.005, 0.05):
        sleep(pause)  # between the two looks another process may have copied the log back
        both = _seen_by(connection)
        file = head_of(path)
        if file is None or _belong_together(file, both):
            return True
    return False


def _belong_together(file: Head, both: Head) -> bool:
    """Whether a file is the one that a log was written for.

    Args:
        file: What the file itself says.
        both: What is seen with the log.
    """
    newest = both.generation
    generations = (newest, newest - 1, 0) if both.mark else (newest,)  # with a mark it is being copied back
    return file.generation in generations and file.schema <= both.schema


def _with_log(path: Path, log: Path) -> Head | None:
    """Return what SQLite sees in a file with its log, without touching either: it reads copies, of the file the first
    page.

    To open the file itself would be too late: SQLite copies the log back when it closes it.
    """
    import shutil
    import tempfile

    try:
        with tempfile.TemporaryDirectory(prefix=".ringcast-", dir=path.parent) as folder:
            copy = Path(folder) / "file"
            copy.write_bytes(_first(path, _PAGE_MOST))
            os.truncate(copy, path.stat().st_size)
            shutil.copyfile(log, f"{copy}-wal")
            with contextlib.closing(sqlite3.connect(copy)) as connection:
                return _seen_by(connection)
    except (OSError, sqlite3.Error):
        return None


def mark(connection: sqlite3.Connection, path: Path, patiently: Patiently) -> None:
    """Copy the log back into the file, as far as readers let it, and leave the file marked; see the module.

    Args:
        connection: Has the file open, and no transaction.
        path: The file.
        patiently: Does something again while others are in the way.
    """
    with _alone(path) as is_alone:
        if not is_alone:
            return  # another process does it just now
        seen = _seen_by(connection)
        if _is_others(connection, seen):
            connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
            return
        _witness(path).touch()
        newest = seen.generation % _MOST + 1 if seen.generation else random.randrange(1, _MOST)
        try:
            patiently(lambda: _write(connection, _marked(seen.schema, newest), newest))
        except sqlite3.Error:  # the disk is full: when the log begins anew, it needs no more room
            connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
            patiently(lambda: _write(connection, _marked(seen.schema, newest), newest))
        try:
            connection.execute("PRAGMA wal_checkpoint(PASSIVE)").fetchall()
        finally:
            _take_back(connection, path, patiently)


def _is_others(connection: sqlite3.Connection, seen: Head) -> bool:
    """Whether the header's fields are an application's, which keeps its own tables in the file."""
    has_tables = """SELECT EXISTS (SELECT 1 FROM sqlite_master
        WHERE name NOT GLOB 'ringcast_*' AND name NOT GLOB 'sqlite_*')"""
    if connection.execute(has_tables).fetchone()[0]:
        return True
    has_begun = "SELECT EXISTS (SELECT 1 FROM ringcast_log)"  # by an earlier mark, and the fields are the store's
    return bool(seen.mark or seen.generation) and not connection.execute(has_begun).fetchone()[0]


def is_settled(connection: sqlite3.Connection, path: Path, patiently: Patiently) -> bool:
    """Whether the log has taken the mark back, so that a connection may be closed: the last one copies the log back.

    Otherwise somebody has ended between the two, or the disk was full then; it is made up for, if that is possible.
    """
    try:
        with _alone(path) as is_alone:
            if is_alone and _seen_by(connection).is_in_use:
                _take_back(connection, path, patiently)
    except FileNotFoundError:
        return True  # there is no log that could be copied back later
    except (sqlite3.Error, OSError):
        return False
    return True


def _take_back(connection: sqlite3.Connection, path: Path, patiently: Patiently) -> None:
    file = head_of(path)
    generation = _seen_by(connection).generation if file is None else file.generation
    patiently(lambda: _write(connection, 0, generation))
    _witness(path).unlink(missing_ok=True)


def _witness(path: Path) -> Path:
    """Return a file that is there while those who read the log see the mark.

    If all nodes are killed just then, and a tool closes the file in order, it keeps the mark, and is whole.
    """
    return Path(f"{path}-mark")


@contextlib.contextmanager
def _alone(path: Path) -> Iterator[bool]:
    """Keep others from doing the same, and tell whether nobody did so before."""
    with open(f"{path}-wal", "rb") as log:
        try:
            fcntl.flock(log, fcntl.LOCK_EX | fcntl.LOCK_NB)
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


_HOW = 'Make copies of a file that is in use with: sqlite3 {path} ".backup COPY"'
_WITHOUT_LOG = (
    "is a copy that was made while the file was in use, without its log, so what was saved last is missing. Put the "
    "log beside it, as {path}-wal, or take another copy. To go on with what is there: "
    f'sqlite3 {{path}} "PRAGMA user_version = 0". {_HOW}'
)
_LOG_ALONE = (
    "is gone or empty, and its log is still there: {path}-wal. Bring the file back that the log belongs to; to begin "
    "anew, delete {path}-wal and {path}-shm"
)
_OTHER_LOG = (
    "and the log beside it, {path}-wal, are not of one time: one of them was put there later. If the file is a backup "
    "that is to be used, delete {path}-wal and {path}-shm; otherwise bring the file back that the log belongs to. "
    f"{_HOW}"
)
