"""The `Disk` interface to a node's files, and its implementation on a real directory.

A file's content survives a machine crash only after the file was synced. Its name survives only after the directory was
synced. `replace_file` does both, in the order that leaves either the old or the new content: write a temporary file,
sync it, rename it, sync the directory.

Paths are relative to the node's directory, with ``/`` as the separator.
"""

import os
from pathlib import Path
from typing import Protocol

from ringcast.system import files, locks
from ringcast.system.forks import notify_after_fork

HANG_SECONDS = 15.0
"""Seconds without a finished file after which a disk counts as hanging. The write itself is never abandoned."""

NO_ANSWER = f"no write has finished for {HANG_SECONDS:g} s"
"""What operators are told about such a disk."""


class Disk(Protocol):
    """The file operations that a node needs. Simulations provide their own implementation."""

    def read(self, path: str) -> bytes:
        """Return the file's content.

        Raises:
            FileNotFoundError: If the file does not exist.
        """
        ...

    def write(self, path: str, data: bytes) -> None:
        """Create or overwrite the file. Not durable until `sync`."""
        ...

    def sync(self, path: str) -> None:
        """Make the file's content durable.

        Raises:
            FileNotFoundError: If the file does not exist.
        """
        ...

    def rename(self, path: str, name: str) -> None:
        """Rename the file, replacing any file called `name`. Not durable until `sync_folder`.

        Raises:
            FileNotFoundError: If the file does not exist.
        """
        ...

    def remove(self, path: str) -> None:
        """Delete the file. Not durable until `sync_folder`.

        Raises:
            FileNotFoundError: If the file does not exist.
        """
        ...

    def sync_folder(self) -> None:
        """Make the directory's entries durable."""
        ...

    def names(self) -> list[str]:
        """Return the names of all files, sorted."""
        ...

    def lock(self) -> None:
        """Lock the directory exclusively, until `unlock` is called or the process exits.

        Raises:
            BlockingIOError: If another process holds the lock.
        """
        ...

    def unlock(self) -> None:
        """Release the directory's lock."""
        ...


def replace_file(disk: Disk, path: str, data: bytes) -> None:
    """Replace the file's content atomically. The new content is durable when this returns."""
    temporary = f"{path}.new"
    disk.write(temporary, data)
    disk.sync(temporary)
    disk.rename(temporary, path)
    disk.sync_folder()


class Folder:
    """A `Disk` backed by a directory of the file system."""

    def __init__(self, path: str | os.PathLike[str], *, creates: bool = True) -> None:
        """Use the directory at `path`. With `creates`, a missing one is made, and closed to other users."""
        self._path = Path(path)
        if creates:
            self._path.mkdir(mode=0o700, parents=True, exist_ok=True)
        self._lock: int | None = None
        notify_after_fork(self)

    def forked(self) -> None:
        """Close the inherited lock file in a forked child, so that the lock does not outlive the parent."""
        self.unlock()

    def __str__(self) -> str:
        """Return the directory's path."""
        return str(self._path)

    def read(self, path: str) -> bytes:
        return (self._path / path).read_bytes()

    def write(self, path: str, data: bytes) -> None:
        (self._path / path).write_bytes(data)

    def sync(self, path: str) -> None:
        with (self._path / path).open("rb+") as file:
            files.flush_to_disk(file.fileno())

    def rename(self, path: str, name: str) -> None:
        files.replace(self._path / path, self._path / name)

    def remove(self, path: str) -> None:
        (self._path / path).unlink()

    def sync_folder(self) -> None:
        files.flush_folder(self._path)

    def names(self) -> list[str]:
        return sorted(entry.name for entry in self._path.iterdir() if entry.is_file())

    def lock(self) -> None:
        lock = files.open_file(self._path / "lock")
        try:
            locks.lock(lock)
        except BaseException:
            os.close(lock)
            raise
        self._lock = lock

    def unlock(self) -> None:
        if self._lock is not None:
            os.close(self._lock)
            self._lock = None
