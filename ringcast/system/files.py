"""Opens, reads, writes, syncs and replaces files, where the systems differ in how."""

import contextlib
import os
import stat
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import BinaryIO

if sys.platform == "win32":
    from .win32 import close_handle, create_file, lock_far_byte, unlock_far_byte, winapi
else:
    import fcntl


_PAUSES = (0.001, 0.004, 0.015, 0.03, 0.05, 0.1, 0.3, 0.5)
"""Seconds between the tries of `_retrying`."""


def _retrying[T](action: Callable[[], T]) -> T:
    """Try again for a second on Windows, which refuses while a reader or a virus scanner has the file open."""
    if sys.platform == "win32":
        for pause in _PAUSES:
            with contextlib.suppress(PermissionError):
                return action()
            time.sleep(pause)
    return action()


def open_file(path: str | Path, mode: int = 0o600) -> int:
    """Return a descriptor to read and write the bytes of a file, which is created if it is missing."""
    return _retrying(lambda: os.open(path, os.O_RDWR | os.O_CREAT | getattr(os, "O_BINARY", 0), mode))


def open_to_read(path: Path) -> BinaryIO:
    """Open a file that another process may just be renaming, during which Windows refuses readers."""
    return _retrying(lambda: path.open("rb"))


def read_at(descriptor: int, length: int, offset: int) -> bytes:
    """Read from an offset. Only one thread at a time may use the descriptor."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        return os.read(descriptor, length)
    else:
        return os.pread(descriptor, length, offset)


def write_at(descriptor: int, data: bytes, offset: int) -> None:
    """Write at an offset. Only one thread at a time may use the descriptor."""
    if sys.platform == "win32":
        os.lseek(descriptor, offset, os.SEEK_SET)
        os.write(descriptor, data)
    else:
        os.pwrite(descriptor, data, offset)


def append(path: str, data: bytes) -> None:
    """Add to the end of a file, which is created if it is missing, in one write that no other process interrupts."""
    if sys.platform == "win32":  # its O_APPEND seeks first and then writes
        append_only = 0x4
        share_all = 0x7
        open_always = 4
        handle = create_file(path, append_only, share_all, open_always)
        try:
            # Wine looks up the file's size and then writes there, so its writers have to take turns.
            # Windows appends in one step, so it does not matter if it refuses this handle the lock.
            lock_far_byte(handle, 0, waits=True)
            winapi.WriteFile(handle, data)
        finally:
            unlock_far_byte(handle, 0)
            close_handle(handle)
    else:
        descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_NONBLOCK, 0o600)
        try:
            os.write(descriptor, data)
        finally:
            os.close(descriptor)


_descriptors: dict[Path, int] = {}
"""The descriptor that `read_start` last used for each file."""


def read_start(path: Path, length: int) -> bytes:
    """Read the start of a file without releasing this process's locks on it.

    On Unix, closing any descriptor of a file releases them, so this reads through an open one if there is any.
    """
    if sys.platform != "win32":
        there = os.stat(path)
        found = _descriptors.get(path)
        if found is None or not _leads_to(found, there):
            found = next((fd for fd in map(int, os.listdir("/dev/fd")) if _leads_to(fd, there)), None)
        if found is not None:
            _descriptors[path] = found
            return os.pread(found, length, 0)
        _descriptors.pop(path, None)
    with path.open("rb") as file:
        return file.read(length)


def _leads_to(descriptor: int, there: os.stat_result) -> bool:
    try:
        return os.path.samestat(os.fstat(descriptor), there)
    except OSError:
        return False


def flush_to_disk(descriptor: int) -> None:
    """Make what was written to a file survive a loss of power. On macOS, `os.fsync` stops at the drive's cache."""
    os.fsync(descriptor)
    if sys.platform != "win32" and (command := getattr(fcntl, "F_FULLFSYNC", None)) is not None:
        with contextlib.suppress(OSError):  # not every file system has it
            fcntl.fcntl(descriptor, command)


def flush_folder(path: Path) -> None:
    """Make the names in a folder survive a loss of power. Windows has no such call, and journals them by itself."""
    if sys.platform != "win32":
        folder = os.open(path, os.O_RDONLY)
        try:
            flush_to_disk(folder)
        finally:
            os.close(folder)


def replace(source: str | Path, target: str | Path) -> None:
    """Rename a file over another in one step. This process must have neither of them open."""
    _retrying(lambda: os.replace(source, target))


def rename_new(source: str | Path, target: str | Path) -> None:
    """Give a closed file a name that is free, in one step. It may keep its old name too.

    Raises:
        FileExistsError: If the name is taken.
    """
    if sys.platform != "win32" and hasattr(os, "link"):
        os.link(source, target)
    else:
        _retrying(lambda: os.rename(source, target))


def remove(path: Path) -> None:
    """Delete a file if it exists."""
    _retrying(lambda: path.unlink(missing_ok=True))


def close_and_remove(descriptor: int, path: Path) -> None:
    """Close and delete a file that this process has locked.

    Another process that has it open finds it deleted once it gets the lock. On Windows the file stays for it instead.
    """
    if sys.platform == "win32":
        os.close(descriptor)
        with contextlib.suppress(PermissionError, FileNotFoundError):
            os.unlink(path)
    else:
        try:
            os.unlink(path)
        finally:
            os.close(descriptor)


def copy_permissions(descriptor: int, like: Path) -> None:
    """Let those read and write an open file who may do so with another. On Windows, their folder decides."""
    if sys.platform != "win32":
        found = os.stat(like)
        os.fchmod(descriptor, stat.S_IMODE(found.st_mode) & 0o666)
        if os.geteuid() == 0:
            os.fchown(descriptor, found.st_uid, found.st_gid)
