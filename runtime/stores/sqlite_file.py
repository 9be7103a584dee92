"""The work on one SQLite file: what is asked for is done in groups, each in one transaction.

If one part of a group fails, the group is undone and each part tried by itself.

Several processes share the file by its lock. Whoever has it may be stopped (SIGSTOP): the others then wait
for `busy` seconds and refuse, with nothing written.

An fsync that fails leaves it open whether the transaction will be there after a crash; that is an unknown
outcome, and the write is said again (`commit`). A full disk is not: the transaction's last frame, which
makes it valid, was not written.

References:
    SQLite documentation, "Write-Ahead Logging" and "PRAGMA synchronous".
"""

from __future__ import annotations

import contextlib
import random
import sqlite3
import threading
import time
import uuid
from collections.abc import Callable
from functools import partial
from pathlib import Path
from time import perf_counter
from typing import TypeVar

from ringcast.errors import NOT_SENT, StoreError

from .interfaces import Write, Written
from .sqlite_errors import advice
from .sqlite_jobs import PARAMETERS, TABLES, Answer, Job, write_row, write_rows
from .sqlite_location import Astray, LogLost, Place
from .sqlite_mark import is_settled, mark, not_whole

__all__ = ["CHECKPOINT", "SQLiteFile"]

T = TypeVar("T")

OLDEST = 3, 24, 0
"""The first version of SQLite that has `ON CONFLICT DO UPDATE`."""

CHECKPOINT = 800
"""Pages of the log, about, from which on it is copied back."""

SPILL = 8000
"""Pages of the log from which on SQLite copies it back by itself, in the middle of a commit, and without a mark."""

_ROWS_MAX = 256
"""Rows that one statement writes, at most; before 3.32 SQLite takes fewer parameters than that needs."""

_LEFT_OPEN = frozenset({sqlite3.SQLITE_IOERR, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_PROTOCOL, sqlite3.SQLITE_INTERNAL})
"""Errors that a statement may end with although it was committed, if it is a transaction of its own."""


_opening = threading.Lock()
"""One file at a time: who looks at one that another thread is about to lock would take that lock; see `sqlitemark`."""


class SQLiteFile:
    """One connection. It may be used by any thread, by one at a time."""

    def __init__(self, path: Path, name: str, busy: float) -> None:
        """Mean a file; see `SQLiteStore`."""
        self.groups = 0
        """Transactions that were committed."""
        self.pages = 0
        """Pages that were written into the log since it was copied back, about."""
        self.last = 0.0
        """Seconds that the last commit took, with what was written in it; 0.0 if the last group only read."""
        self.path = path
        """Where it is, without links once it is open."""
        self._named = path
        self._name = name
        self._busy = busy
        self._random = random.Random()
        self._connection: sqlite3.Connection
        self._place: Place | None = None
        """Where it is; None in memory."""
        self._rows_max = _ROWS_MAX

    def open(self) -> None:
        """Open the file, and make in it what is not there.

        Raises:
            StoreError: If it cannot be opened, or is not whole.
        """
        if sqlite3.sqlite_version_info < OLDEST:
            raise self.refusal(
                f"cannot be opened by SQLite {sqlite3.sqlite_version}, which this Python has: the store needs "
                f"{'.'.join(map(str, OLDEST))} or later. Update the system's libsqlite3, or use another Python"
            )
        try:
            self._named.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            if str(self._named) != ":memory:":  # which SQLite takes for none
                self.path = self._named.resolve()  # beside that is the log, and it is there in another folder, too
            with _opening:
                if why := not_whole(self.path):
                    raise self.refusal(why)
                self._connection = self._opened()
            most = self._connection.getlimit(sqlite3.SQLITE_LIMIT_VARIABLE_NUMBER) // PARAMETERS
            self._rows_max = min(_ROWS_MAX, 1 << (most.bit_length() - 1))
        except (sqlite3.Error, OSError) as error:
            raise self.refusal(f"cannot be opened: {advice(error, self.path)}") from error

    def _opened(self) -> sqlite3.Connection:
        # `_patiently` waits, not SQLite.
        connection = sqlite3.connect(self.path, isolation_level=None, timeout=0, check_same_thread=False)
        try:
            # SQLite itself does not wait here while another process sets the file up, or mends it after a kill.
            mode = self._patiently(lambda: connection.execute("PRAGMA journal_mode = WAL").fetchone()[0])
            if mode not in ("wal", "memory"):
                raise self.refusal(
                    f"cannot have a log of its own (journal_mode = WAL): SQLite leaves it at {mode}, as on file "
                    f"systems without shared memory. Put the file on a local disk"
                )
            connection.execute("PRAGMA synchronous = FULL")
            connection.execute("PRAGMA fullfsync = ON")  # on macOS a plain fsync does not reach the disk
            connection.execute(f"PRAGMA wal_autocheckpoint = {SPILL}")
            self._patiently(lambda: connection.execute("BEGIN IMMEDIATE"))
            for table in TABLES:
                connection.execute(table)
            connection.execute("INSERT OR IGNORE INTO ringcast_store VALUES (1, ?)", (uuid.uuid4().hex,))
            connection.execute("COMMIT")
            if mode == "wal":
                try:
                    mark(connection, self.path, self._patiently)
                except sqlite3.Error as error:
                    if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_FULL:  # then it can still be read
                        raise
                self._place = Place(self.path, connection)
        except BaseException:
            connection.close()
            raise
        return connection

    def close(self) -> None:
        """Close the file. SQLite then copies its log back, and deletes what has the log's name.

        If there is another file by now, neither must happen to that one: then the connection ends with the process.
        """
        if self._is_fit_to_close():
            self._connection.close()
        else:
            import ctypes  # takes a while, and is hardly ever needed

            ctypes.pythonapi.Py_IncRef(ctypes.py_object(self._connection))

    def _is_fit_to_close(self) -> bool:
        if self._place is None:
            return True
        try:
            with contextlib.suppress(LogLost):  # SQLite still has it
                self._place.look()
        except (Astray, sqlite3.Error):
            return False
        return is_settled(self._connection, self.path, self._patiently)

    def at_once(self, group: list[Job]) -> list[Answer] | None:
        """Do a group in one transaction, unless another process is in the way: then None, and nothing was done."""
        return self._together(group, is_patient=False)

    def in_turn(self, group: list[Job]) -> list[Answer]:
        """Do a group in one transaction, or one by one if that fails; wait for other processes."""
        answers = self._together(group)
        if answers is None:
            answers = [answer for job in group for answer in self._together([job]) or ()]
        return answers

    def copy_back(self) -> None:
        """Copy the log's pages back into the file, unless others prevent it or somebody has turned it off."""
        self.pages = 0
        with contextlib.suppress(sqlite3.Error, OSError, Astray):  # the log goes on growing, as it does beside a reader
            is_on = self._connection.execute("PRAGMA wal_autocheckpoint").fetchone()[0]
            if is_on and self._place is not None:
                self._place.look()
                mark(self._connection, self.path, self._patiently)
                self._place.was_written()

    def refusal(self, why: str) -> StoreError:
        """Return what says that something was surely not done."""
        return StoreError(f"{self._name} {why}", certainty=NOT_SENT)

    def _refused(self, error: Exception) -> StoreError:
        if getattr(error, "sqlite_errorcode", 0) & 0xFF == sqlite3.SQLITE_FULL:
            self.pages = max(self.pages, CHECKPOINT)  # the log may have taken the room: it is copied back next
        return self.refusal(str(error) if isinstance(error, Astray) else f"refused: {advice(error, self.path)}")

    def _together(self, group: list[Job], *, is_patient: bool = True) -> list[Answer] | None:
        """Do a group; return None if none of it was done, and it is to be tried in another way."""
        connection = self._connection
        if len(group) == 1 and (row := group[0].row) is not None:
            return self._alone(group[0], row, is_patient=is_patient)
        pages = sum(job.pages for job in group)
        self.last = 0.0
        began = perf_counter()
        try:
            if pages:
                if is_patient:
                    self._patiently(partial(connection.execute, "BEGIN IMMEDIATE"))
                    began = perf_counter()  # what others have kept us waiting says nothing of the disk
                else:
                    connection.execute("BEGIN IMMEDIATE")
            if self._place is not None:
                self._place.look()
            answers = self._answers(group, is_patient=is_patient)
        except Exception as error:
            self._undo()
            if len(group) > 1 or (not is_patient and _is_busy(error)):
                return None
            return [(group[0].told, None, self._refused(error))]
        if pages:
            try:
                connection.execute("COMMIT")
            except sqlite3.Error as error:
                self._undo()
                if error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_FULL:
                    return [(job.told, None, self._refused(error)) for job in group]
                return [self._unknown(job, f"the commit failed: {error}") for job in group]
            self.groups += 1
            self.pages += pages
            self.last = perf_counter() - began
        return answers

    def _alone(self, job: Job, row: Write, *, is_patient: bool) -> list[Answer] | None:
        """Write one row, by a statement that is a transaction of its own."""
        began = self.last = 0.0

        def work() -> Written:
            nonlocal began
            if self._place is not None:
                self._place.look()
            began = perf_counter()  # what others have kept us waiting says nothing of the disk
            return write_row(row, self._connection)

        try:
            written = self._patiently(work) if is_patient else work()
        except Exception as error:
            if not is_patient and _is_busy(error):
                return None
            if getattr(error, "sqlite_errorcode", 0) & 0xFF in _LEFT_OPEN:
                return [self._unknown(job, f"the commit failed: {error}")]
            return [(job.told, None, self._refused(error))]
        self.groups += 1
        self.pages += job.pages
        self.last = perf_counter() - began
        return [(job.told, written, None)]

    def _answers(self, group: list[Job], *, is_patient: bool) -> list[Answer]:
        """Do a group's parts in their order, writes of rows that follow one another by one statement."""
        connection = self._connection
        answers: list[Answer] = []
        rows: list[tuple[Job, Write]] = []
        for job in group:
            if job.row is not None:
                rows.append((job, job.row))
                continue
            if rows:
                self._write_rows(rows, answers)
                rows = []
            result = self._patiently(partial(job.work, connection)) if is_patient else job.work(connection)
            answers.append((job.told, result, None))
        if rows:
            self._write_rows(rows, answers)
        return answers

    def _write_rows(self, rows: list[tuple[Job, Write]], answers: list[Answer]) -> None:
        for start in range(0, len(rows), self._rows_max):
            part = rows[start : start + self._rows_max]
            found = write_rows(self._connection, [row for _, row in part])
            answers.extend((job.told, written, None) for (job, _), written in zip(part, found, strict=True))

    def _patiently(self, work: Callable[[], T]) -> T:
        """Do what other processes may be in the way of, which does nothing then: again until `busy` is over."""
        end = time.monotonic() + self._busy
        pause = 0.0002
        while True:
            try:
                return work()
            except sqlite3.OperationalError as error:
                if not _is_busy(error) or time.monotonic() > end:
                    raise
            time.sleep(pause * self._random.uniform(0.5, 1.5))  # in step, two processes would meet again
            pause = min(pause * 1.5, 0.01)

    def _undo(self) -> None:
        with contextlib.suppress(sqlite3.Error):
            if self._connection.in_transaction:
                self._connection.execute("ROLLBACK")

    def _unknown(self, job: Job, why: str) -> Answer:
        if job.if_unknown is None:
            return job.told, None, self.refusal(why)
        return job.told, job.if_unknown(why), None


def _is_busy(error: Exception) -> bool:
    return isinstance(error, sqlite3.OperationalError) and error.sqlite_errorcode & 0xFF == sqlite3.SQLITE_BUSY
