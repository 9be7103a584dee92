"""The place of an SQLite file that is in use: whether the file there is still the one that was opened.

SQLite goes on writing to a file that was deleted, replaced or written over, and says nothing; what is saved then is
lost. So each transaction looks at the place first. That is one question to the system, for the file itself is written
only when its log is copied back: as long as it has the same time, nobody has touched it. Otherwise its mark tells
(`sqlitemark`)."""

from __future__ import annotations

import os
import sqlite3
from pathlib import Path
from time import monotonic

from .sqlite_mark import is_its_own

__all__ = ["Astray", "LogLost", "Place"]

LOOK = 1.0
"""Seconds between two looks whether the log is still there."""

_WHAT = (
    "while this node has it open, so nothing more is written. Stop all nodes that use it, put the file there that is "
    "to be used, without the -wal and -shm of another one, and start them again"
)


class Astray(Exception):
    """The file is not the one that was opened."""


class LogLost(Astray):
    """It is, but its log is gone."""


class Place:
    """Where a file was when it was opened."""

    def __init__(self, path: Path, connection: sqlite3.Connection) -> None:
        """Remember what is there now; the connection has it open."""
        self._path = path
        self._connection = connection
        self._where = os.fspath(path)
        self._log = f"{path}-wal"
        self._is_lost = False
        self._look_at_log = monotonic() + LOOK
        self._inode = os.stat(path).st_ino
        self._written = 0
        self.was_written()

    def was_written(self) -> None:
        """Remember when the file was written last: this node has just done so."""
        self._written = os.stat(self._where).st_mtime_ns

    def look(self) -> None:
        """Look at the file, and now and then at its log.

        Raises:
            Astray: If it is another one: what is written now would be lost.
        """
        try:
            there = os.stat(self._where)
        except OSError as error:
            raise Astray(f"was deleted {_WHAT}") from error
        if there.st_mtime_ns != self._written or there.st_ino != self._inode:
            self._look_closely(there)
        if (now := monotonic()) > self._look_at_log:
            if not os.path.exists(self._log):
                raise LogLost(
                    f"has lost its log: {self._log} was deleted while this node has it open, so nothing more is "
                    "written. Stop all nodes that use it, in order: they have what was in it, and bring it back"
                )
            self._look_at_log = now + LOOK

    def _look_closely(self, there: os.stat_result) -> None:
        """Find out who has written: another node that has copied the log back, or somebody else."""
        if there.st_ino != self._inode:
            raise Astray(f"was replaced by another file {_WHAT}")
        if self._is_lost or not is_its_own(self._connection, self._path):
            self._is_lost, self._written = True, -1
            raise Astray(f"was written over {_WHAT}")
        self._written = there.st_mtime_ns
