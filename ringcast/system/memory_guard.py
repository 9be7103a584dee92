"""`MemoryGuard`: a worker's end of its memory limit on Linux. `memory_watcher` is the end in its server.

The worker cannot watch itself, because a call into C may hold the interpreter lock while it fills the memory. So it
tells its server when to watch, over a socket of their own, and gets a signal when it is beyond the limit.

A program can reserve addresses faster than they are measured. So before Python starts a thread or maps memory, an audit
hook waits for a new measurement. Early versions of 3.11 have no audit event for a thread, so there the new thread asks.
"""

from __future__ import annotations

import contextlib
import errno
import math
import os
import signal
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Any

from ..interpreter.frames import errors_behind, module_of, package_of

if sys.platform != "win32":
    import resource

__all__ = ["MemoryGuard", "keep_memory_channel"]

WATCH = b"w"
"""Measure now and until `PAUSE`. The limit follows as digits. The server answers with one byte when it has measured."""

MEASURE = b"m"
"""Measure now, because the worker is about to reserve addresses. Their size follows, or 0. Answered like `WATCH`."""

SPAWN = b"s"
"""The worker is about to start a subprocess."""

NOTICED = b"n"
"""The application has got a `MemoryError`, so no further signal is needed. Answered like `WATCH`."""

PAUSE = b"p"
"""The application's code has returned."""

BEYOND_LIMIT: int = getattr(signal, "SIGRTMAX", 0) - 3
"""The signal for a worker that is beyond its limit, on Linux. Applications have their own uses for the named ones."""

_MESSAGE_OF_EVENT = {
    **dict.fromkeys(("_thread.start_new_thread", "_thread.start_joinable_thread", "mmap.__new__"), MEASURE),
    **dict.fromkeys(("subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"), SPAWN),
}

_WAITING_PACKAGES = ("asyncio", "concurrent", "queue", "selectors", "threading")
"""Where the main thread is while other threads or coroutines do the job's work."""

_PATIENCE_SECONDS = 2.0
"""How long a main thread that only waits is spared. The code that allocates should get the error, and may handle it."""

_SILENCE_SECONDS = 0.5
"""A pause between two signals that shows that the process has been within its limit meanwhile."""

_ARENA_KIB = 32 << 10
"""How much mimalloc, as in PyArrow, reserves at once. By default, it takes 128 MiB or 1 GiB if that fits, and the job's
next array might be refused before the server has measured again."""

_channel: int | None = None


def keep_memory_channel(channel: int) -> None:
    """In a new worker, keep the socket to the server, for a later `MemoryGuard`."""
    global _channel
    _channel = channel


class MemoryGuard:
    """Limits the resident memory of this worker, and that of each subprocess, while `watch` is in effect.

    Attributes:
        size: The limit in bytes.
        has_spawned: Whether this process has started a subprocess since the latest `watch`.
    """

    def __init__(self, size: int, make_error: Callable[[], MemoryError], safe_module: str) -> None:
        """Call this once, on the main thread, which then raises `make_error()` if the process passes the limit.

        It raises that in no module of ringcast but `safe_module`, which must expect an exception at any line.
        """
        self.size = size
        self.has_spawned = False
        self._make_error = make_error
        self._safe_module = safe_module
        self._pid = os.getpid()
        self._is_watched = False
        self._first_signal_at = self._latest_signal_at = -math.inf
        if sys.platform == "linux":
            self._before = resource.getrlimit(resource.RLIMIT_DATA)
        signal.signal(BEYOND_LIMIT, self._on_signal)

        def on_event(event: str, args: tuple[Any, ...]) -> None:  # Python calls a function faster than a method.
            if event in _MESSAGE_OF_EVENT and self._is_watched:
                self._announce(event, args)

        sys.addaudithook(on_event)
        if sys.version_info < (3, 12):
            self._measure_in_new_threads()
        os.environ.setdefault("MIMALLOC_ARENA_RESERVE", str(_ARENA_KIB))

    def watch(self) -> None:
        """Have the server watch this process, which is about to run the application's code."""
        self.has_spawned = False
        self._send(WATCH + b"%d" % self.size, is_answered=True)
        self._is_watched = True

    def pause(self) -> None:
        """End the watching, which costs CPU time. The latest ``RLIMIT_DATA`` stays, and bounds threads that go on."""
        if self._is_watched:
            self._is_watched = False
            self._send(PAUSE, is_answered=False)

    def lift(self) -> None:
        """Remove the limit for good. This allocates nothing before that, so it works when the limit is reached."""
        if sys.platform == "linux":
            try:  # noqa: SIM105 (`contextlib.suppress` would allocate)
                resource.setrlimit(resource.RLIMIT_DATA, self._before)
            except ValueError:  # the application has lowered the hard limit since
                pass
        self.pause()

    def _measure_in_new_threads(self) -> None:
        """Have each new thread wait for a measurement, before its starter can reserve the next stack."""
        try:
            import ctypes

            # Unlike `os.write` and `os.read`, these calls keep the interpreter lock, which makes the starter wait too.
            # They are looked up now, because a job may add an audit hook that forbids that.
            libc = ctypes.PyDLL(None, use_errno=True)
            write = libc.write
            read = libc.read
            answer = ctypes.create_string_buffer(1)
        except Exception:  # Python may lack ctypes, or a preloaded module may have added such a hook already.
            return
        request = MEASURE + b"0"
        profiler = threading.getprofile()

        def on_first_call(frame: FrameType, event: Any, argument: Any) -> None:
            channel = self._own_channel
            if self._is_watched and channel is not None and write(channel, request, len(request)) > 0:
                while read(channel, answer, 1) < 0 and ctypes.get_errno() == errno.EINTR:
                    pass
            sys.setprofile(profiler)
            if profiler is not None:
                profiler(frame, event, argument)

        threading.setprofile(on_first_call)  # Python has no other hook for a new thread. This one runs only once.

    @property
    def _own_channel(self) -> int | None:
        """The socket to the server. It is None in a fork, which has inherited the socket but must not use it."""
        return _channel if os.getpid() == self._pid else None

    def _announce(self, event: str, args: tuple[Any, ...]) -> None:
        if _MESSAGE_OF_EVENT[event] == SPAWN:
            self.has_spawned = True
            self._send(SPAWN, is_answered=False)
            return
        # The first arguments of a mapping are its file, which is -1 for plain memory, and its length.
        size = args[1] if event == "mmap.__new__" and args[0] == -1 else 0
        self._send(MEASURE + b"%d" % size, is_answered=True)

    def _send(self, message: bytes, *, is_answered: bool) -> None:
        channel = self._own_channel
        if channel is None:
            return
        with contextlib.suppress(OSError):  # The server has ended, and this process is about to.
            os.write(channel, message)
            if is_answered:
                os.read(channel, 1)

    def _on_signal(self, _number: int, frame: FrameType | None) -> None:
        """Raise the error in the main thread, or leave that to a later signal. The server repeats it."""
        now = time.monotonic()
        if now - self._latest_signal_at > _SILENCE_SECONDS:
            self._first_signal_at = now
        self._latest_signal_at = now
        if not self._is_watched or frame is None:
            return
        package = package_of(frame)
        if package == "ringcast" and module_of(frame) != self._safe_module:
            return  # An exception could cut a message to the node short.
        if package in _WAITING_PACKAGES and now - self._first_signal_at < _PATIENCE_SECONDS:
            return
        self._send(NOTICED, is_answered=True)
        # An allocation may have been refused just before. A second error would cut the clean-up short.
        if not any(isinstance(error, MemoryError) for error in errors_behind(sys.exception())):
            raise self._make_error()
