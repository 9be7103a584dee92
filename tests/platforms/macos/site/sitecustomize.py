"""Makes a Python on Linux behave as one on macOS, in the ways that are known to matter to ringcast.

* `sys.platform` equals "darwin" for ringcast, its tests, scripts and `multiprocessing`. Other libraries see Linux.
* Linux's own names are missing, and so are ``/proc``, ``/sys`` and ``/dev/shm``, except for psutil.
* The selector is a kqueue, which is closed in a forked child. uvloop, which would use epoll
  here, is missing.
* There are no abstract sockets, and the loopback has one IPv4 address.
* A socket is lost if its sender closes it before it has been received (bpo-14669).

It is still Linux's kernel, file system and C library, so timing, ``F_FULLFSYNC`` and crashes after a fork do not show.
pytest needs ``-n 0``, because xdist cannot send such a `sys.platform`.
"""

from __future__ import annotations

import contextlib
import errno
import functools
import importlib
import os
import select
import struct
import sys
import types
from collections.abc import Callable, Iterable
from typing import Any, NamedTuple, cast

DECEIVED = frozenset({"ringcast", "tests", "examples", "benchmarks", "multiprocessing", "__main__", "__mp_main__"})
HIDDEN = ("/proc/", "/sys/", "/dev/shm/")
MISSING = {
    "os": "O_DIRECT O_NOATIME O_PATH O_TMPFILE copy_file_range eventfd fdatasync getrandom getxattr listxattr "
    "memfd_create pidfd_open pipe2 posix_fadvise posix_fallocate removexattr sched_getaffinity sched_setaffinity "
    "setns setxattr splice unshare",
    "select": "epoll",
    "time": "CLOCK_BOOTTIME CLOCK_TAI pthread_getcpuclockid",
    "fcntl": "F_ADD_SEALS F_GETPIPE_SZ F_SETPIPE_SZ",
    "resource": "RUSAGE_THREAD prlimit",
    "signal": "SIGPWR SIGRTMAX SIGRTMIN pidfd_send_signal sigtimedwait sigwaitinfo",
    "socket": "AF_NETLINK MSG_MORE SOCK_CLOEXEC SOCK_NONBLOCK SO_BINDTODEVICE SO_PEERCRED TCP_CORK TCP_INFO "
    "TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
}
READ, WRITE, ADD, DELETE = -1, -2, 1, 2
_SO_PEERCRED = 17


def _package_of(frame: types.FrameType) -> str:
    return str(frame.f_globals.get("__name__", "")).partition(".")[0]


class Platform(str):
    """Linux's name, which compares as "darwin" in the packages that are deceived."""

    def _as_seen(self) -> str:
        package = _package_of(sys._getframe(2))
        return "darwin" if package in DECEIVED or package.startswith(("test_", "conftest")) else "linux"

    def __eq__(self, other: object) -> bool:
        return self._as_seen() == other

    def __ne__(self, other: object) -> bool:
        return self._as_seen() != other

    def startswith(self, *args: Any) -> bool:
        return self._as_seen().startswith(*args)

    __hash__ = str.__hash__


class Kevent(NamedTuple):
    ident: int
    filter: int = READ
    flags: int = ADD


class Kqueue:
    def __init__(self) -> None:
        self._owner, self._descriptor = os.getpid(), os.open(os.devnull, os.O_RDONLY)
        self._poll, self._masks = select.poll(), dict[int, int]()

    def fileno(self) -> int:
        if os.getpid() != self._owner:
            raise ValueError("I/O operation on closed kqueue object")
        return self._descriptor

    def close(self) -> None:
        if os.getpid() == self._owner:
            self._owner = 0
            os.close(self._descriptor)

    def control(self, changes: Iterable[Kevent] | None, most: int, timeout: float | None = None) -> list[Kevent]:
        self.fileno()
        for descriptor, kind, flags in changes or ():
            before, bit = self._masks.get(descriptor, 0), select.POLLIN if kind == READ else select.POLLOUT
            if flags == DELETE and not before & bit:
                raise FileNotFoundError(errno.ENOENT, "No such file or directory")
            self._watch(descriptor, before | bit if flags == ADD else before & ~bit)
        events: list[Kevent] = []
        for descriptor, happened in self._poll.poll(None if timeout is None else timeout * 1000) if most else ():
            if happened & select.POLLNVAL:  # closing a descriptor removes it
                self._watch(descriptor, 0)
            for kind, bit in ((READ, select.POLLIN), (WRITE, select.POLLOUT)):
                if self._masks.get(descriptor, 0) & bit and happened & (bit | select.POLLHUP | select.POLLERR):
                    events.append(Kevent(descriptor, kind))
        return events[:most]

    def _watch(self, descriptor: int, mask: int) -> None:
        self._masks[descriptor] = mask
        self._poll.register(descriptor, mask)
        if not mask:
            self._poll.unregister(descriptor)


def _is_hidden(path: object) -> bool:
    if not isinstance(path, str | bytes | os.PathLike) or not f"{os.fsdecode(cast('Any', path))}/".startswith(HIDDEN):
        return False
    frame: types.FrameType | None = sys._getframe()
    while frame is not None and _package_of(frame) != "psutil" and frame.f_code is not _sockets_of.__code__:
        frame = frame.f_back
    return frame is None


def _audit(event: str, args: tuple[Any, ...]) -> None:
    if event in {"open", "os.listdir", "os.scandir", "os.mkdir"} and _is_hidden(args[0]):
        raise FileNotFoundError(errno.ENOENT, "No such file or directory", args[0])
    if event == "socket.bind":
        address = args[1]
        if address[:1] in ("\0", b"\0"):
            raise FileNotFoundError(errno.ENOENT, "No such file or directory")
        if str(address[0]).startswith("127.") and address[0] != "127.0.0.1":
            raise OSError(errno.EADDRNOTAVAIL, "Can't assign requested address")


def _hide_from(name: str) -> None:
    """Hide the folders from a function of `os` that raises no audit event."""
    real: Callable[..., Any] = getattr(os, name)

    @functools.wraps(real, assigned=("__name__", "__qualname__", "__doc__"))
    def function(path: Any, *args: Any, **options: Any) -> Any:
        return real("/no such folder/file" if _is_hidden(path) else path, *args, **options)

    function.__module__ = "os"
    setattr(os, name, function)
    for able in (os.supports_dir_fd, os.supports_fd, os.supports_follow_symlinks, os.supports_effective_ids):
        if real in able:
            able.add(function)


def _sockets_of(pid: int) -> set[int]:
    inodes: set[int] = set()
    with contextlib.suppress(OSError):
        for name in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):
                inodes.add(os.stat(f"/proc/{pid}/fd/{name}").st_ino)
    return inodes


def _lose_sockets_in_flight() -> None:
    import socket  # only now, because it imports `selectors`

    receive = socket.recv_fds

    def recv_fds(connection: socket.socket, *args: int) -> Any:
        received = receive(connection, *args)
        sender, *_ = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, _SO_PEERCRED, 12))
        still_open = _sockets_of(sender)
        for descriptor in received[1]:
            if os.fstat(descriptor).st_ino not in still_open:
                with contextlib.suppress(OSError), socket.fromfd(descriptor, connection.family, connection.type) as it:
                    it.shutdown(socket.SHUT_RDWR)
        return received

    socket.__dict__["recv_fds"] = recv_fds


def imitate() -> None:
    select.__dict__.update(kqueue=Kqueue, kevent=Kevent, KQ_FILTER_READ=READ, KQ_FILTER_WRITE=WRITE)
    select.__dict__.update(KQ_EV_ADD=ADD, KQ_EV_DELETE=DELETE)
    if "selectors" in sys.modules:
        del sys.modules["selectors"]
    for module, names in MISSING.items():
        for name in names.split():
            vars(importlib.import_module(module)).pop(name, None)
    if "process_cpu_count" in os.__dict__:
        os.__dict__["process_cpu_count"] = os.cpu_count
    for name in ("stat", "lstat", "readlink", "access"):
        _hide_from(name)
    _lose_sockets_in_flight()
    cast("Any", sys.modules)["uvloop"] = None
    sys.addaudithook(_audit)
    sys.__dict__["platform"] = Platform("linux")


imitate()
