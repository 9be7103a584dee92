"""Run groups of operations on an SQLite file, one transaction per group.

If an operation fails, the group is rolled back and each operation is retried separately.

Processes share the file through its lock. If the lock holder is suspended (SIGSTOP), the others wait for `busy` seconds
and then fail without writing.

After a failed fsync the outcome is unknown, and `commit` retries the write. A full disk is a definite failure, because
the transaction's commit frame was not written.

References:
    SQLite documentation, "Write-Ahead Logging", "WAL File Format" and "PRAGMA synchronous".
"""

import contextlib
import os
import random
import sqlite3
import struct
import threading
import time
import uuid
from collections.abc import Callable
from functools import partial
from itertools import groupby
from operator import attrgetter
from pathlib import Path
from time import perf_counter

from ringcast._timing.clock import monotonic
from ringcast.errors import NOT_SENT, StoreError
from ringcast.interpreter.memory import never_free
from ringcast.system.files import read_at

from ..interfaces import Write, Written
from .errors import advice
from .mark import is_mark_cleared, is_same_file, mark, why_incomplete
from .operations import TABLES, Answer, SQLiteOperation, guard_floor, write_row

OLDEST = 3, 24, 0
"""The first version of SQLite that has `ON CONFLICT DO UPDATE`."""

CHECKPOINT = 800
"""Estimated WAL size in pages at which the store runs a checkpoint."""

SHORT_LOG = 700
"""A WAL that really has fewer pages needs no checkpoint yet. The estimate ignores that a group's rows share pages."""

SPILL = 8000
"""WAL size in pages at which SQLite checkpoints by itself, during a commit and without marking the file."""

LOG_BYTES_KEPT = 8 << 20
"""The size to which a WAL is cut when it restarts. It grows beyond that while another process has a long read open."""

_LOG_HEADER = struct.Struct(">8xI4x8s8x")
_FRAME_HEADER = 24

_LEFT_OPEN = frozenset({sqlite3.SQLITE_IOERR, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_PROTOCOL, sqlite3.SQLITE_INTERNAL})
"""Errors after which an autocommit statement may nevertheless have committed."""


_opening = threading.Lock()
"""Serializes opening. Inspecting a file could release a lock that another thread just took; see `mark`."""

CHECK_INTERVAL = 1.0
"""Seconds between checks that the WAL still exists."""

_ADVICE = (
    "while this node has it open, so nothing more is written. Stop all nodes that use it, put the right file in "
    "place, without another file's -wal and -shm, and start them again"
)


def create_privately(path: Path) -> None:
    """Create an empty file that only its owner can read, unless there is one. SQLite's side files get the same mode."""
    # An existing file must not be opened here, since closing it would release this process's locks on it. SQLite
    # reports any other error.
    with contextlib.suppress(OSError):
        os.close(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600))


class FileChanged(Exception):
    """The file is not the one that was opened."""


class LogLost(FileChanged):
    """The main file is intact, but its WAL was deleted."""


class FileGuard:
    """Detects that the file which a connection has opened was deleted, replaced or overwritten.

    SQLite silently keeps writing to such a file, and those writes are lost. Each transaction therefore checks the path
    first. One `stat` call is usually enough, because only checkpoints modify the main file. If the modification time
    has changed, the marks in the header decide (`mark`).
    """

    def __init__(self, path: Path, connection: sqlite3.Connection) -> None:
        """Record the inode and modification time of the connection's file."""
        self._path = path
        self._connection = connection
        self._where = os.fspath(path)
        self._log = f"{path}-wal"
        self._is_lost = False
        self._next_log_check = monotonic() + CHECK_INTERVAL
        self._inode = os.stat(path).st_ino
        self._written = 0
        self.was_written()

    def was_written(self) -> None:
        """Record the modification time after this node has written to the main file."""
        self._written = os.stat(self._where).st_mtime_ns

    def check(self) -> None:
        """Check the file, and every `CHECK_INTERVAL` seconds its WAL.

        Raises:
            FileChanged: If a write would be lost because either was deleted or the file was replaced.
        """
        try:
            there = os.stat(self._where)
        except OSError as error:
            raise FileChanged(f"was deleted {_ADVICE}") from error
        if there.st_mtime_ns != self._written or there.st_ino != self._inode:
            self._check_change(there)
        if (now := monotonic()) > self._next_log_check:
            if not os.path.exists(self._log):
                raise LogLost(
                    f"has lost its log: {self._log} was deleted while this node has it open, so nothing more is "
                    "written. Stop all nodes that use it, gracefully: they still hold the log's data and will save it"
                )
            self._next_log_check = now + CHECK_INTERVAL

    def _check_change(self, there: os.stat_result) -> None:
        """Raise `FileChanged` unless the change was a checkpoint of the same database."""
        if there.st_ino != self._inode:
            raise FileChanged(f"was replaced by another file {_ADVICE}")
        if self._is_lost or not is_same_file(self._connection, self._path):
            self._is_lost = True
            self._written = -1
            raise FileChanged(f"was written over {_ADVICE}")
        self._written = there.st_mtime_ns


class SQLiteFile:
    """A connection to the store's file. Only the store's worker thread uses it."""

    def __init__(self, path: Path, name: str, busy: float) -> None:
        """Configure the file without opening it; see `SQLiteStore`."""
        self.groups = 0
        """Number of committed transactions."""
        self.pages = 0
        """Estimated pages written to the WAL since the last checkpoint."""
        self.last = 0.0
        """Duration of the last transaction in seconds, or 0.0 if the last group only read."""
        self.path = path
        """The file's path. `open` resolves symbolic links."""
        self.is_new = False
        self._named = path
        self._name = name
        self._busy = busy
        self._random = random.Random()
        self._connection: sqlite3.Connection
        self._guard: FileGuard | None = None
        """Detects that the file was deleted or replaced. None for an in-memory database."""

    def open(self) -> None:
        """Open the file and create any missing tables.

        Raises:
            StoreError: If the file cannot be opened or is incomplete.
        """
        if sqlite3.sqlite_version_info < OLDEST:
            raise self.refusal(
                f"cannot be opened by SQLite {sqlite3.sqlite_version}, which this Python has: the store needs "
                f"{'.'.join(map(str, OLDEST))} or later. Update the system's libsqlite3, or use another Python"
            )
        try:
            self._named.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            if str(self._named) != ":memory:":  # SQLite's name for an in-memory database
                self.path = self._named.resolve()  # the WAL lies beside a link's target; also survives chdir
            with _opening:
                if why := why_incomplete(self.path):
                    raise self.refusal(why)
                if str(self._named) != ":memory:":
                    create_privately(self.path)
                self._connection = self._opened()
        except (sqlite3.Error, OSError) as error:
            raise self.refusal(f"cannot be opened: {advice(error, self.path)}") from error

    def _opened(self) -> sqlite3.Connection:
        # `_retry_busy` waits, not SQLite.
        connection = sqlite3.connect(self.path, isolation_level=None, timeout=0, check_same_thread=False)
        try:
            # SQLite's busy timeout does not apply while another process initializes or recovers the file.
            mode = self._retry_busy(lambda: connection.execute("PRAGMA journal_mode = WAL").fetchone()[0])
            if mode not in ("wal", "memory"):
                raise self.refusal(
                    f"cannot use a write-ahead log (journal_mode = WAL): SQLite leaves it at {mode}, "
                    "as on file systems without shared memory. Put the file on a local disk"
                )
            connection.execute("PRAGMA synchronous = FULL")
            connection.execute("PRAGMA fullfsync = ON")  # on macOS a plain fsync does not reach the disk
            connection.execute(f"PRAGMA wal_autocheckpoint = {SPILL}")
            connection.execute(f"PRAGMA journal_size_limit = {LOG_BYTES_KEPT}")
            self._retry_busy(lambda: connection.execute("BEGIN IMMEDIATE"))
            for table in TABLES:
                connection.execute(table)
            guard_floor(connection)
            named = connection.execute("INSERT OR IGNORE INTO ringcast_store VALUES (1, ?)", (uuid.uuid4().hex,))
            self.is_new = named.rowcount == 1
            connection.execute("COMMIT")
            if mode == "wal":
                try:
                    mark(connection, self.path, self._retry_busy)
                except sqlite3.Error as error:
                    if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_FULL:  # a full disk still allows reads
                        raise
                self._guard = FileGuard(self.path, connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def close(self) -> None:
        """Close the connection, which makes SQLite checkpoint and delete the WAL.

        If that is unsafe, for example because the file was replaced, leak the connection until the process exits.
        """
        if self._is_fit_to_close():
            self._connection.close()
        else:
            never_free(self._connection)

    def _is_fit_to_close(self) -> bool:
        if self._guard is None:
            return True
        try:
            with contextlib.suppress(LogLost):  # SQLite still has the deleted WAL open
                self._guard.check()
        except FileChanged, sqlite3.Error, OSError:
            return False
        return is_mark_cleared(self._connection, self.path, self._retry_busy)

    def run(self, group: list[SQLiteOperation]) -> list[Answer]:
        """Run a group in one transaction, or operation by operation if that fails. Wait for other processes' locks."""
        answers = self._together(group)
        if answers is None:
            answers = [answer for operation in group for answer in self._together([operation]) or ()]
        return answers

    def checkpoint(self) -> None:
        """Checkpoint the WAL, unless another process prevents it or checkpoints are disabled."""
        self.pages = 0
        with contextlib.suppress(sqlite3.Error, OSError, FileChanged):  # the WAL just grows until the next checkpoint
            is_on = self._connection.execute("PRAGMA wal_autocheckpoint").fetchone()[0]
            if is_on and self._guard is not None:
                self._guard.check()
                mark(self._connection, self.path, self._retry_busy)
                self._guard.was_written()

    def refusal(self, why: str) -> StoreError:
        """Return the error for a request that had no effect."""
        return StoreError(f"{self._name} {why}", certainty=NOT_SENT)

    def _refused(self, error: Exception) -> StoreError:
        if getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_FULL:
            self.pages = max(self.pages, CHECKPOINT)  # force a checkpoint, since the WAL may have filled the disk
        return self.refusal(str(error) if isinstance(error, FileChanged) else f"refused: {advice(error, self.path)}")

    def _together(self, group: list[SQLiteOperation]) -> list[Answer] | None:
        """Run a group in one transaction. Return None if nothing was done and the caller must retry."""
        connection = self._connection
        if len(group) == 1 and type(row := group[0].request) is Write and not (row.replies or row.items):
            return self._alone(group[0], row)
        pages = sum(operation.pages for operation in group)
        self.last = 0.0
        began = perf_counter()
        try:
            if pages:
                self._retry_busy(partial(connection.execute, "BEGIN IMMEDIATE"))
                began = perf_counter()  # exclude the wait for the lock
            if self._guard is not None:
                self._guard.check()
            answers = self._answers(group)
        except Exception as error:
            self._undo()
            if len(group) > 1:
                return None
            return [(group[0].callback, None, self._refused(error))]
        if pages:
            try:
                connection.execute("COMMIT")
            except sqlite3.Error as error:
                self._undo()
                if error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_FULL:
                    return [(operation.callback, None, self._refused(error)) for operation in group]
                return [self._unknown(operation, f"the commit failed: {error}") for operation in group]
            self.groups += 1
            self.last = perf_counter() - began
            is_overestimated = self.pages < CHECKPOINT <= self.pages + pages and _log_is_short(self.path)
            self.pages = SHORT_LOG if is_overestimated else self.pages + pages
        return answers

    def _alone(self, operation: SQLiteOperation, row: Write) -> list[Answer]:
        """Write one row with an autocommit statement."""
        began = self.last = 0.0

        def work() -> Written:
            nonlocal began
            if self._guard is not None:
                self._guard.check()
            began = perf_counter()  # exclude the wait for the lock
            return write_row(row, self._connection)

        try:
            written = self._retry_busy(work)
        except Exception as error:
            if getattr(error, "sqlite_errorcode", 0) & 0xFF in _LEFT_OPEN:
                return [self._unknown(operation, f"the commit failed: {error}")]
            return [(operation.callback, None, self._refused(error))]
        self.groups += 1
        self.pages += operation.pages
        self.last = perf_counter() - began
        return [(operation.callback, written, None)]

    def _answers(self, group: list[SQLiteOperation]) -> list[Answer]:
        """Run a group's operations in order, combining consecutive writes and consecutive claims."""
        connection = self._connection
        answers: list[Answer] = []
        for work, same in groupby(group, attrgetter("work")):
            operations = list(same)
            if operations[0].request is not None:
                results = work(connection, [operation.request for operation in operations])
            else:
                results = [self._retry_busy(partial(work, connection)) for _ in operations]
            answers += [
                (operation.callback, result, None) for operation, result in zip(operations, results, strict=True)
            ]
        return answers

    def _retry_busy[T](self, work: Callable[[], T]) -> T:
        """Call `work`, retrying for up to `busy` seconds while the database is locked."""
        end = monotonic() + self._busy
        pause = 0.0002
        while True:
            try:
                return work()
            except sqlite3.OperationalError as error:
                if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY or monotonic() > end:
                    raise
            time.sleep(pause * self._random.uniform(0.5, 1.5))  # jitter keeps processes from colliding again
            pause = min(pause * 1.5, 0.01)

    def _undo(self) -> None:
        with contextlib.suppress(sqlite3.Error):
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")

    def _unknown(self, operation: SQLiteOperation, why: str) -> Answer:
        if operation.if_unknown is None:
            return operation.callback, None, self.refusal(why)
        return operation.callback, operation.if_unknown(why), None


def _log_is_short(path: Path) -> bool:
    """Return whether the WAL has at most `SHORT_LOG` pages. Its file is reused, and older frames have another salt."""
    try:
        with open(f"{path}-wal", "rb", buffering=0) as log:  # SQLite holds no lock on it that closing would release
            page_size, salt = _LOG_HEADER.unpack(log.read(_LOG_HEADER.size))
            frame = read_at(log.fileno(), _FRAME_HEADER, _LOG_HEADER.size + SHORT_LOG * (_FRAME_HEADER + page_size))
    except OSError, struct.error:
        return False
    return bool(frame[8:16] != salt)
