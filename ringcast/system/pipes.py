"""Reads the pipes from a worker on an event loop. No loop can watch them on Windows, so there a timer does."""

import asyncio
import os
import select
import sys
import time
from collections.abc import Callable, Iterable

if sys.platform == "win32":
    from .win32 import msvcrt, winapi


PIPE_BYTES = 1 << 16
POLL_SECONDS = 0.02
"""How often to ask about an empty pipe or a running process, where the event loop cannot watch it."""

REST_SECONDS = 0.002
REST_FACTOR = 3
"""Busy pipes are left alone for at least that long after each read, and for this many times the work that it took."""


def new_pipe() -> tuple[int, int]:
    """Return the descriptors to read and to write a pipe that holds `PIPE_BYTES`."""
    if sys.platform == "win32":
        reading, writing = winapi.CreatePipe(None, PIPE_BYTES)
        return msvcrt.open_osfhandle(reading, os.O_NOINHERIT), msvcrt.open_osfhandle(writing, os.O_NOINHERIT)
    else:
        return os.pipe()


def waiter_for(descriptor: int) -> Callable[[int], object]:
    """Return a function that waits some milliseconds for a socket of the event loop, and says if it can be read.

    On Windows the answer is always no, because the loop has begun a read of its own.
    """
    if sys.platform == "win32":
        return lambda milliseconds: False
    else:
        poll = select.poll()
        poll.register(descriptor, select.POLLIN)
        return poll.poll


class PipeReader:
    """Reads text from pipes until they end, and closes them. On Windows, lines are made to end as on Unix.

    A writer that never pauses gets only a small share of the loop's time, and waits for room in its pipe meanwhile.
    """

    def __init__(
        self, descriptors: Iterable[int], on_data: Callable[[list[bytes]], None], on_end: Callable[[], None]
    ) -> None:
        """Call `on_data` on the running loop with some bytes of each pipe, which are read in their order.

        `on_end` is called once, when all pipes have ended or are closed.
        """
        self._loop = asyncio.get_running_loop()
        self._all = list(descriptors)
        self._open = list(self._all)
        self._on_data: Callable[[list[bytes]], None] = on_data
        self._on_end: Callable[[], None] = on_end
        self._is_held = False
        self._is_watching = False
        self._timer: asyncio.TimerHandle | None = None
        self._rested_at = 0.0
        """From when on a further read needs no rest behind it."""
        if sys.platform != "win32":
            self._poll = select.poll()
            for descriptor in self._open:
                os.set_blocking(descriptor, False)
                self._poll.register(descriptor, select.POLLIN)
        self._watch()

    def hold(self) -> None:
        """Read only in `drain`, until `release`."""
        self._is_held = True
        self._stop_watching()

    def release(self) -> None:
        """Undo `hold`."""
        self._is_held = False
        self._stop_watching()
        self._watch()

    def drain(self) -> bool:
        """Pass on what has been written so far, and return whether that was anything."""
        if sys.platform != "win32" and not self._poll.poll(0):
            return False
        data = [self._read(descriptor) if descriptor in self._open else b"" for descriptor in self._all]
        if any(data):
            self._on_data(data)
        if not self._open:
            self.close()
        return any(data)

    def close(self) -> None:
        """Stop reading."""
        self._stop_watching()
        for descriptor in list(self._open):
            self._close(descriptor)
        on_end = self._on_end
        # They are usually methods of the owner, and so part of a cycle.
        self._on_data = lambda data: None
        self._on_end = lambda: None
        on_end()

    def _on_readable(self) -> None:
        began = self._loop.time()
        work_before = time.thread_time()
        has_read = False
        try:
            has_read = self.drain()
        finally:
            rest = max(REST_SECONDS, REST_FACTOR * (time.thread_time() - work_before))
            if sys.platform == "win32":
                self._rest(rest if has_read else POLL_SECONDS)
            elif began < self._rested_at:
                self._rest(rest)
                rest *= 2  # If it is still busy after that, the next rest follows at once.
            self._rested_at = self._loop.time() + rest

    def _rest(self, seconds: float) -> None:
        self._stop_watching()
        if self._open and not self._is_held:
            self._timer = self._loop.call_later(seconds, self._watch)

    def _watch(self) -> None:
        if not self._open:
            return
        if sys.platform == "win32":
            self._timer = self._loop.call_later(0, self._on_readable)
        else:
            self._is_watching = True
            for descriptor in self._open:
                self._loop.add_reader(descriptor, self._on_readable)

    def _stop_watching(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._is_watching:
            self._is_watching = False
            for descriptor in self._open:
                self._loop.remove_reader(descriptor)

    def _read(self, descriptor: int) -> bytes:
        if sys.platform == "win32":
            try:
                waiting = int(winapi.PeekNamedPipe(msvcrt.get_osfhandle(descriptor))[0])
            except OSError:
                self._close(descriptor)
                return b""
            # It includes a write that still waits for room, and the system may have rounded the size up.
            return os.read(descriptor, min(waiting, 2 * PIPE_BYTES)).replace(b"\r\n", b"\n") if waiting else b""
        else:
            try:
                data = os.read(descriptor, PIPE_BYTES)
            except BlockingIOError:
                return b""
            if not data:
                self._close(descriptor)
            return data

    def _close(self, descriptor: int) -> None:
        self._open.remove(descriptor)
        if sys.platform != "win32":
            self._poll.unregister(descriptor)
        if self._is_watching:
            self._loop.remove_reader(descriptor)
        os.close(descriptor)
