"""A simulated `Disk` that loses unsynced data in a crash.

After a crash an unsynced file has, at random, its old content, its new content or a prefix of the new content. Of the
creations, renames and removals since the last `sync_folder`, a random prefix survives.

A machine has one disk, on which each node has a folder. A lock is released when the process that holds it ends.
"""

import errno
import random
from collections.abc import Callable


class _File:
    """A file's current content, and its content at the last sync."""

    __slots__ = ("content", "synced")

    def __init__(self) -> None:
        self.content = b""
        self.synced = b""


class VirtualDisk:
    """The `Disk` of one machine.

    Attributes:
        syncs: The number of file and folder syncs.
        on_sync: Called on every sync, so that a simulation can make syncs slow.
    """

    def __init__(self, rng: random.Random) -> None:
        """Create an empty disk; `rng` decides which data survives a crash."""
        self._rng = rng
        self._files: dict[str, _File] = {}
        self._synced: dict[str, _File] = {}
        self._changes: list[dict[str, _File]] = []
        self._locked: set[str] = set()
        self.syncs = 0
        self.on_sync: Callable[[], None] = _at_once

    def read(self, path: str) -> bytes:
        return self._file(path).content

    def write(self, path: str, data: bytes) -> None:
        file = self._files.get(path)
        if file is None:
            file = self._files[path] = _File()
            self._changed()
        file.content = bytes(data)

    def sync(self, path: str) -> None:
        file = self._file(path)
        self.syncs += 1
        self.on_sync()
        file.synced = file.content

    def rename(self, path: str, name: str) -> None:
        file = self._file(path)
        del self._files[path]
        self._files[name] = file
        self._changed()

    def remove(self, path: str) -> None:
        self._file(path)
        del self._files[path]
        self._changed()

    def sync_folder(self) -> None:
        self.syncs += 1
        self.on_sync()
        self._synced = dict(self._files)
        self._changes.clear()

    def names(self) -> list[str]:
        return sorted(self._files)

    def lock(self, path: str = "") -> None:
        """See `Disk`; each folder, by its path, has a lock of its own."""
        if path in self._locked:
            raise BlockingIOError(errno.EWOULDBLOCK, "another process has locked it")
        self._locked.add(path)

    def unlock(self, path: str = "") -> None:
        self._locked.discard(path)

    def unlock_all(self) -> None:
        """Release all locks, because the machine's process has ended."""
        self._locked.clear()

    def crash(self) -> None:
        """Simulate a power loss: keep the synced data and a random part of the rest."""
        kept = self._rng.randint(0, len(self._changes))
        self._files = dict(self._changes[kept - 1] if kept else self._synced)
        for path in sorted(self._files):
            file = self._files[path]
            if file.content != file.synced:
                file.content = self._left_of(file)
            file.synced = file.content
        self._synced = dict(self._files)
        self._changes.clear()

    def erase(self) -> None:
        """Delete all files, as if the disk had been replaced."""
        self._files = {}
        self._synced = {}
        self._changes.clear()

    def _left_of(self, file: _File) -> bytes:
        match self._rng.randrange(3):
            case 0:
                return file.synced
            case 1:
                return file.content
            case _:
                return file.content[: self._rng.randint(0, len(file.content))]

    def _changed(self) -> None:
        self._changes.append(dict(self._files))

    def _file(self, path: str) -> _File:
        file = self._files.get(path)
        if file is None:
            raise FileNotFoundError(path)
        return file


class VirtualFolder:
    """A folder on a simulated disk; the substitute for `Folder`."""

    def __init__(self, disk: VirtualDisk, path: str) -> None:
        """Use the folder at `path`."""
        self._disk = disk
        self._path = path.rstrip("/")
        self._has_lock = False

    def __str__(self) -> str:
        return self._path

    def read(self, path: str) -> bytes:
        return self._disk.read(self._at(path))

    def write(self, path: str, data: bytes) -> None:
        self._disk.write(self._at(path), data)

    def sync(self, path: str) -> None:
        self._disk.sync(self._at(path))

    def rename(self, path: str, name: str) -> None:
        self._disk.rename(self._at(path), self._at(name))

    def remove(self, path: str) -> None:
        self._disk.remove(self._at(path))

    def sync_folder(self) -> None:
        self._disk.sync_folder()

    def names(self) -> list[str]:
        within = self._at("")
        names = (name.removeprefix(within) for name in self._disk.names() if name.startswith(within))
        return [name for name in names if "/" not in name]

    def lock(self) -> None:
        self._disk.lock(self._path)
        self._has_lock = True

    def unlock(self) -> None:
        if self._has_lock:
            self._has_lock = False
            self._disk.unlock(self._path)

    def _at(self, path: str) -> str:
        return f"{self._path}/{path}"


def _at_once() -> None:
    """Do nothing: by default a sync takes no time."""
