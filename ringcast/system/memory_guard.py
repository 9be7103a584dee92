"""`MemoryGuard`: a worker's end of its memory limit on Linux. `memory_watcher` is the end in its server.

The worker cannot watch itself, because a call into C may hold the interpreter lock while it fills the memory. So it
tells its server when to watch, over a socket of their own, and gets a signal when it is beyond the limit.

A program can reserve addresses faster than they are measured. So before Python starts a thread or maps memory, an audit
hook waits for a new measurement.
"""

from __future__ import annotations

import contextlib
import os
import signal
import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from ..interpreter.frames import errors_behind, package_of
from ..interpreter.thread_starts import audit_thread_starts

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
"""The application has got a `MemoryError`, so no further signal is needed."""

PAUSE = b"p"
"""The application's code has returned."""

BEYOND_LIMIT: int = getattr(signal, "SIGRTMAX", 0) - 3
"""The signal for a worker that is beyond its limit, on Linux. Applications have their own uses for the named ones."""

_MESSAGE_OF_EVENT = {
    **dict.fromkeys(("_thread.start_new_thread", "_thread.start_joinable_thread", "mmap.__new__"), MEASURE),
    **dict.fromkeys(("subprocess.Popen", "os.fork", "os.forkpty", "os.posix_spawn", "os.system"), SPAWN),
}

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

    def __init__(self, size: int, make_error: Callable[[], MemoryError]) -> None:
        """Call this once, on the main thread, which then raises `make_error()` if the process passes the limit."""
        self.size = size
        self.has_spawned = False
        self._make_error = make_error
        self._pid = os.getpid()
        self._is_watched = False
        if sys.platform == "linux":
            self._before = resource.getrlimit(resource.RLIMIT_DATA)
        signal.signal(BEYOND_LIMIT, self._on_signal)

        def on_event(event: str, args: tuple[Any, ...]) -> None:  # Python calls a function faster than a method.
            if event in _MESSAGE_OF_EVENT and self._is_watched:
                self._announce(event, args)

        sys.addaudithook(on_event)
        audit_thread_starts()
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

    def _announce(self, event: str, args: tuple[Any, ...]) -> None:
        if _MESSAGE_OF_EVENT[event] == SPAWN:
            self.has_spawned = True
            self._send(SPAWN, is_answered=False)
            return
        # The first arguments of a mapping are its file, which is -1 for plain memory, and its length.
        size = args[1] if event == "mmap.__new__" and args[0] == -1 else 0
        self._send(MEASURE + b"%d" % size, is_answered=True)

    def _send(self, message: bytes, *, is_answered: bool) -> None:
        if _channel is None or os.getpid() != self._pid:  # A fork has inherited the socket, but must not use it.
            return
        with contextlib.suppress(OSError):  # The server has ended, and this process is about to.
            os.write(_channel, message)
            if is_answered:
                os.read(_channel, 1)

    def _on_signal(self, _number: int, frame: FrameType | None) -> None:
        # An exception in ringcast's own code could cut a message to the node short. The server repeats its signal.
        if not self._is_watched or frame is None or package_of(frame) == "ringcast":
            return
        self._send(NOTICED, is_answered=False)
        # An allocation may have been refused just before. A second error would cut the clean-up short.
        if not any(isinstance(error, MemoryError) for error in errors_behind(sys.exception())):
            raise self._make_error()
