"""The SQLite store. Start reading at `store`."""

from .store import SQLiteStore

__all__ = ["SQLiteStore"]
