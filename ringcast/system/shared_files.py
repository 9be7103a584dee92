"""The files and folders through which a process shares memory with its workers."""

import contextlib
import os
import shutil
import stat
import sys

if sys.platform == "win32":
    from .win32 import create_file, msvcrt, winapi
else:
    import fcntl
    import resource


MEMORY_FOLDER: str | None = None if sys.platform == "win32" else "/dev/shm"
"""The folder whose files are in memory, which macOS lacks. On Windows the temporary folder takes its place."""

_PRIVATE = 0o600
_SEALED = 0o400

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


def is_own_folder(path: str) -> bool:
    """Return whether this is a folder, and not a link, that only this user may enter. It is False on Windows."""
    if sys.platform == "win32":
        return False
    try:
        status = os.lstat(path)
    except OSError:
        return False
    return stat.S_ISDIR(status.st_mode) and status.st_uid == os.geteuid() and not status.st_mode & 0o077


def is_in_memory(folder: str) -> bool:
    """Return whether a folder lies in `MEMORY_FOLDER`."""
    return os.path.dirname(folder) == MEMORY_FOLDER


def is_mostly_free(folder: str) -> bool:
    """Return whether less than half of a folder's file system is in use."""
    usage = shutil.disk_usage(folder)
    return usage.used < usage.free


def open_private(path: str, flags: int) -> int:
    """Open a file. A new one is readable only by this user. This is an ``opener`` for `open`."""
    return os.open(path, flags, _PRIVATE)


def seal(path: str) -> None:
    """Make a file read-only, if the file system can. On Windows that would prevent its removal, so it is not done."""
    if sys.platform != "win32":
        with contextlib.suppress(OSError):
            os.chmod(path, _SEALED)


def unseal(path: str) -> None:
    """Undo `seal`, or raise `OSError`."""
    os.chmod(path, _PRIVATE)


def is_sealed(path: str) -> bool:
    """Return whether a file exists, and `seal` has made it read-only."""
    try:
        return os.lstat(path).st_mode == stat.S_IFREG | _SEALED
    except OSError:
        return False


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
