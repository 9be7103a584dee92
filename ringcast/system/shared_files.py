"""The files and folders through which a process shares memory with its workers."""

from __future__ import annotations

import os
import sys

if sys.platform == "win32":
    from .win32 import create_file, msvcrt, winapi
else:
    import fcntl
    import resource

__all__ = ["MEMORY_FOLDER", "allocate", "allow_descriptors", "hold_folder", "take_abandoned"]

MEMORY_FOLDER: str | None = None if sys.platform == "win32" else "/dev/shm"
"""The folder whose files are in memory, which macOS lacks. On Windows the temporary folder takes its place."""

if sys.platform == "win32":
    _SHARE_ALL = 0x7
    _SHARE_DELETE = 0x4
    _BACKUP_SEMANTICS = 0x2000000

    def _open_folder(path: str, sharing: int) -> int:
        handle = create_file(path, winapi.GENERIC_READ, sharing, winapi.OPEN_EXISTING, flags=_BACKUP_SEMANTICS)
        return msvcrt.open_osfhandle(handle, os.O_NOINHERIT)

    def hold_folder(path: str) -> int:
        """Return a descriptor that holds a folder until it is closed, or raise `OSError`."""
        return _open_folder(path, _SHARE_ALL)

    def take_abandoned(path: str) -> int:
        """Hold a folder of this user that nobody holds, or raise `OSError`."""
        if os.lstat(path).st_reparse_tag:
            raise NotADirectoryError(path)
        os.close(_open_folder(path, _SHARE_DELETE))  # refused while another handle may read
        return hold_folder(path)

else:

    def hold_folder(path: str) -> int:
        """Return a descriptor that holds a folder of this user until it is closed, or raise `OSError`."""
        descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
        try:
            if os.fstat(descriptor).st_uid != os.getuid():
                raise PermissionError(path)
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.close(descriptor)
            raise
        return descriptor

    def take_abandoned(path: str) -> int:
        """Hold a folder of this user that nobody holds, or raise `OSError`."""
        return hold_folder(path)


def allocate(descriptor: int, size: int) -> None:
    """Reserve room for a file, or raise `OSError`. macOS cannot, and there a later write fails instead."""
    if sys.platform == "win32":
        os.ftruncate(descriptor, size)
    elif hasattr(os, "posix_fallocate"):
        os.posix_fallocate(descriptor, 0, size)


def allow_descriptors(count: int) -> bool:
    """Return whether this process may open more than `count` files. Its limit is doubled if need be."""
    if sys.platform != "win32":
        soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        if soft != resource.RLIM_INFINITY and count >= soft:
            try:
                resource.setrlimit(resource.RLIMIT_NOFILE, (2 * soft, hard))
            except OSError, ValueError:
                return False
    return True
