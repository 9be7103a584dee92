"""Advice for SQLite's error messages."""

import sqlite3
from pathlib import Path

_ADVICE = {
    sqlite3.SQLITE_NOTADB: "the file holds other data: name another one, or move it away",
    sqlite3.SQLITE_CORRUPT: "the file is damaged: move it away with {path}-wal and {path}-shm, and put a backup there",
    sqlite3.SQLITE_READONLY: "this user must be allowed to write to {path}, {path}-wal and {path}-shm, and to {folder}",
    sqlite3.SQLITE_CANTOPEN: "this user must be allowed to write to {path}, and to make files in {folder}",
    sqlite3.SQLITE_FULL: "make room on the disk of {folder}",
    sqlite3.SQLITE_BUSY: "another process holds the lock: look for a suspended node or an open database tool",
}


def advice(error: Exception, path: Path) -> str:
    """Return an error's message with advice appended, if there is any."""
    code = getattr(error, "sqlite_errorcode", 0) & 0xFF
    what = _ADVICE.get(code) if isinstance(error, sqlite3.Error) else None
    return str(error) if what is None else f"{error}; {what.format(path=path, folder=path.parent)}"
