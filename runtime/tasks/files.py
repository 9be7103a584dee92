"""`Files`: large values as files, which a node shares with its workers."""

from __future__ import annotations

import contextlib
import mmap
import os
import re
import resource
import sys
import weakref
from collections.abc import Callable, Iterable, Sequence

from .kept import size_of

MAPPED_BYTES = 1 << 20
"""Smaller files are read instead of mapped, because each mapping holds a file descriptor."""

_mappings: weakref.WeakSet[mmap.mmap] = weakref.WeakSet()

_NAME = re.compile(r"\d+\.[0-9a-f]+(?=\.)")


class Files:
    """The files of one node, named by their handles."""

    def __init__(self, folders: Sequence[str], prepare: Callable[[], object] = lambda: None) -> None:
        """Use the first of `folders` that has room. `prepare` is called before a file is created."""
        self._folders = folders
        self._prepare = prepare

    def create(self, handle: str) -> None:
        """Allocate a file, or raise `OSError` if no folder has room."""
        self._prepare()
        *preferred, last = self._paths(handle)
        for path in preferred:
            with contextlib.suppress(OSError):
                return _allocate(path, size_of(handle))
        return _allocate(last, size_of(handle))

    def write(self, handle: str, offset: int, parts: Iterable[bytes | memoryview]) -> None:
        """Write into a file that `create` has allocated."""
        with open(self._path(handle), "r+b") as file:
            file.seek(offset)
            file.writelines(parts)

    def read(self, handle: str, offset: int = 0, most: int = sys.maxsize) -> bytearray:
        """Return a writable copy of a file's content, or of a part of it."""
        content = bytearray(min(most, size_of(handle) - offset))
        with open(self._path(handle), "rb") as file:
            file.seek(offset)
            file.readinto(content)
        return content

    def view(self, handle: str) -> memoryview:
        """Return a file's content, read-only. The view stays valid after `remove`."""
        if size_of(handle) < MAPPED_BYTES or not _can_map():
            return memoryview(self.read(handle)).toreadonly()
        with open(self._path(handle), "rb") as file:
            _mappings.add(mapping := mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ))
        return memoryview(mapping)

    def has(self, handle: str) -> bool:
        """Return whether the file exists."""
        return os.path.exists(self._path(handle))

    def remove(self, handle: str) -> None:
        """Remove a file if it exists."""
        with contextlib.suppress(OSError):
            os.unlink(self._path(handle))

    def _paths(self, handle: str) -> list[str]:
        name = _NAME.match(handle)
        if name is None:
            raise ValueError(f"{handle!r:.100} is not the handle of a kept value")
        return [os.path.join(folder, name[0]) for folder in self._folders]

    def _path(self, handle: str) -> str:
        paths = self._paths(handle)
        return next(filter(os.path.exists, paths), "")


def _can_map() -> bool:
    """Return whether half of the descriptors would remain for other uses. The limit is raised if that is allowed."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft == resource.RLIM_INFINITY or 2 * len(_mappings) < soft:
        return True
    try:
        resource.setrlimit(resource.RLIMIT_NOFILE, (2 * soft, hard))
    except (OSError, ValueError):
        return False
    return True


def _allocate(path: str, size: int) -> None:
    with open(path, "wb") as file:
        try:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fileno(), 0, size)
        except OSError:
            os.unlink(path)
            raise
