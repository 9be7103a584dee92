"""Detect that an open SQLite file was deleted, replaced or overwritten.

SQLite silently keeps writing to such a file, and those writes are lost. Each transaction therefore checks the path
first. One `stat` call is usually enough, because only checkpoints modify the main file. If the modification time has
changed, the marks in the header decide (`mark`).
"""

import contextlib
import os
import sqlite3
from pathlib import Path

from ringcast._timing.clock import monotonic

from .mark import is_same_file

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
    """Checks that a path still refers to the file that a connection opened."""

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
