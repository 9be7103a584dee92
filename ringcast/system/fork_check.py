"""`ForkCheck`: finds out whether code that has run in a process on Linux has left it safe to fork.

A fork has none of the other threads, and shares all open files with its siblings. An ordinary file can be opened again
in each fork, which gives it its own position and locks. A socket, a pipe or a database cannot.
"""

import contextlib
import fcntl
import os
import stat
import sys
import threading
import time
from typing import Any

from ..interpreter.memory import collect_garbage, instances_of

assert sys.platform != "win32"

THREAD_SECONDS = 0.5
"""How long a thread that is just ending is waited for."""

_SQLITE_HEADER = b"SQLite format 3\0"


class ForkCheck:
    """The open files of this process before some code runs, and those that it has added."""

    def __init__(self) -> None:
        self._before = _open_files()
        self._files_to_reopen: dict[int, str | None] = {}
        """The name of each descriptor's file, or None if it has none any more."""
        self._timed_handlers: list[Any] = []

    def obstacle(self) -> str | None:
        """Return what the code has done that forbids a fork, as the end of a sentence, or None.

        This also notes the ordinary files that it has opened, for `reopen_files`.
        """
        collect_garbage()  # which closes what is no longer in use
        deadline = time.monotonic() + THREAD_SECONDS
        while len(os.listdir("/proc/self/task")) > 1:
            if time.monotonic() > deadline:
                names = [thread.name for thread in threading.enumerate() if thread is not threading.main_thread()]
                return f"have started a thread, which a fork would lack: {', '.join(names) or 'one of a library in C'}"
            time.sleep(0.01)

        standard_streams = {target for descriptor, target in self._before if descriptor <= 2}
        for descriptor, target in sorted(_open_files() - self._before):
            mode = os.fstat(descriptor).st_mode
            if stat.S_ISCHR(mode) or stat.S_ISDIR(mode) or target in standard_streams:
                continue  # such as /dev/urandom, or a copy of standard output
            if not stat.S_ISREG(mode) or not target.startswith("/"):
                return f"have left a socket or a pipe open, which the forks would share: {target}"
            if _may_be_database(descriptor):
                return f"have left a database or another changing file open, which the forks would share: {target}"
            self._files_to_reopen[descriptor] = target if os.fstat(descriptor).st_nlink else None

        if handlers := sys.modules.get("logging.handlers"):
            self._timed_handlers = instances_of(handlers.TimedRotatingFileHandler)
        return None

    def reopen_files(self) -> None:
        """In a fork, open the ordinary files again, as it would have done if it had run the code itself."""
        for descriptor, name in self._files_to_reopen.items():
            with contextlib.suppress(OSError):  # It then stays shared.
                _reopen(descriptor, name)
        for handler in self._timed_handlers:
            # As in its constructor. With the server's time, each fork would rotate the log again.
            with contextlib.suppress(Exception):  # A subclass may work differently.
                exists = os.path.exists(handler.baseFilename)
                written_at = os.path.getmtime(handler.baseFilename) if exists else time.time()
                handler.rolloverAt = handler.computeRollover(int(written_at))


def _reopen(descriptor: int, name: str | None) -> None:
    """Replace a descriptor by one with its own position and locks."""
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL) & ~os.O_NOFOLLOW
    if flags & os.O_ACCMODE == os.O_WRONLY:
        flags |= os.O_APPEND  # or the forks would overwrite each other's lines of a log
    is_log = bool(flags & os.O_APPEND)
    copy = None
    if is_log and name is not None:
        # The log may have been rotated since. The server's file is then a full backup, and must not be written to.
        with contextlib.suppress(OSError):
            copy = os.open(name, flags | os.O_CREAT, stat.S_IMODE(os.fstat(descriptor).st_mode))
    if copy is None:
        copy = os.open(f"/proc/self/fd/{descriptor}", flags)

    if flags & os.O_ACCMODE == os.O_WRONLY or not os.path.sameopenfile(copy, descriptor):
        os.lseek(copy, 0, os.SEEK_END)  # A handler may take the position for the size of its file.
    else:
        os.lseek(copy, os.lseek(descriptor, 0, os.SEEK_CUR), os.SEEK_SET)
    os.dup2(copy, descriptor, inheritable=os.get_inheritable(descriptor))
    os.close(copy)


def _open_files() -> set[tuple[int, str]]:
    """Return each descriptor with what it refers to."""
    found: set[tuple[int, str]] = set()
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(OSError):  # the descriptor of the listing itself
            found.add((int(name), os.readlink(f"/proc/self/fd/{name}")))
    return found


def _may_be_database(descriptor: int) -> bool:
    """Return whether a file is both read and overwritten, or is SQLite's, whose connections must not be forked."""
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL)
    access = flags & os.O_ACCMODE
    if access == os.O_RDONLY:
        return os.pread(descriptor, len(_SQLITE_HEADER), 0) == _SQLITE_HEADER
    return access == os.O_RDWR and not flags & os.O_APPEND
