"""Locks on files, which the system releases when their process ends. They keep nobody from reading or writing.

Windows' locks do forbid that, so each is taken there on a byte far beyond the file's content.
"""

import os
import sys
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path

from .files import close_and_remove, open_file

if sys.platform == "win32":
    import ctypes
    import errno

    from . import win32
    from .win32 import msvcrt

    _LOCK_VIOLATION = 33

    def _take(descriptor: int, offset: int, *, is_shared: bool = False, waits: bool = False) -> None:
        if not win32.lock_far_byte(msvcrt.get_osfhandle(descriptor), offset, is_shared=is_shared, waits=waits):
            if ctypes.get_last_error() == _LOCK_VIOLATION:
                raise BlockingIOError(
                    errno.EAGAIN,
                    "a file cannot be locked, because another process has locked it; wait for that process, or stop it",
                )
            raise win32.last_error()

    def _release(descriptor: int, offset: int) -> None:
        win32.unlock_far_byte(msvcrt.get_osfhandle(descriptor), offset)

else:
    import fcntl


def lock(descriptor: int, *, is_shared: bool = False, waits: bool = False) -> None:
    """Lock an open file as a whole, until it is unlocked or closed.

    Raises:
        BlockingIOError: If the file is locked through another descriptor, unless the call `waits`.
    """
    if sys.platform == "win32":
        _take(descriptor, -1, is_shared=is_shared, waits=waits)
    else:
        fcntl.flock(descriptor, (fcntl.LOCK_SH if is_shared else fcntl.LOCK_EX) | (0 if waits else fcntl.LOCK_NB))


def unlock(descriptor: int) -> None:
    """Undo `lock`, if it has succeeded."""
    if sys.platform == "win32":
        _release(descriptor, -1)
    else:
        fcntl.flock(descriptor, fcntl.LOCK_UN)


def lock_byte(descriptor: int, offset: int) -> bool:
    """Lock one byte of a file, and return False if another process holds it.

    A forked child does not inherit the lock. A process must have only one descriptor of such a file, because on Unix,
    closing any of them releases all its locks. The result for a byte that the process holds already is undefined.
    """
    try:
        if sys.platform == "win32":
            _take(descriptor, offset)
        else:
            fcntl.lockf(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB, 1, offset)
    except BlockingIOError, PermissionError:
        return False
    return True


def unlock_byte(descriptor: int, offset: int) -> None:
    """Undo `lock_byte`."""
    if sys.platform == "win32":
        _release(descriptor, offset)
    else:
        fcntl.lockf(descriptor, fcntl.LOCK_UN, 1, offset)


@contextmanager
def replacing(path: Path) -> Generator[bool]:
    """Wait for the turn to replace a file. Yield False if the turn is lost, because another process has replaced it."""
    if sys.platform == "win32":  # an open file cannot be replaced, so the lock is on another
        beside = path.with_name(f".{path.name}.lock")
        descriptor = open_file(beside)
        try:
            lock(descriptor, waits=True)
            yield True
        finally:
            close_and_remove(descriptor, beside)
    else:
        with path.open("rb") as file:
            lock(file.fileno(), waits=True)
            yield os.path.samestat(os.fstat(file.fileno()), path.stat())
