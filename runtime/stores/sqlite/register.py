"""A register for an SQLite store: a small file beside the database, so that it does not wait for the saves' lock."""

import asyncio
import hashlib
import os
from pathlib import Path

from ringcast.errors import NOT_SENT, StoreError
from ringcast.system import files, locks
from ringcast.system.own_threads import run_in_own_thread

_PAUSE = 0.01
"""Seconds between two attempts to lock the file."""

_BYTES_MAX = 1 << 20


class FileRegister:
    """A `Register` in a file. A shorter value is padded, so that one write replaces the whole of it."""

    is_on_server = False

    def __init__(self, database: Path, cluster: str) -> None:
        """Name the file, which the first request creates."""
        self._database = database
        self._suffix = f"-cluster-{hashlib.sha256(cluster.encode()).hexdigest()[:12]}"

    async def swap(self, expected: bytes | None, new: bytes | None) -> tuple[bool, bytes | None]:
        while True:
            try:
                return await run_in_own_thread(self._swap, expected, new)
            except BlockingIOError:
                await asyncio.sleep(_PAUSE)
            except OSError as error:
                raise StoreError(f"sqlite:///{self._database}: {error}", certainty=NOT_SENT) from error

    def _swap(self, expected: bytes | None, new: bytes | None) -> tuple[bool, bytes | None]:
        database = self._database.resolve()  # nodes may name it through different links
        file = files.open_file(f"{database}{self._suffix}", database.stat().st_mode & 0o666)
        try:
            locks.lock(file)
            stored = files.read_at(file, _BYTES_MAX, 0)
            found = stored.rstrip() or None
            if new is None or found != expected:
                return False, found
            files.write_at(file, new.ljust(len(stored)), 0)
            files.flush_to_disk(file)
            return True, found
        finally:
            locks.unlock(file)  # a child that was forked meanwhile would keep the lock
            os.close(file)

    async def close(self) -> None:
        """See `Register`."""
