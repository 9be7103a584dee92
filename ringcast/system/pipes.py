"""Reads the pipes from a worker on an event loop. No loop can watch them on Windows, so there a timer does."""

from __future__ import annotations

import asyncio
import os
import select
import sys
from collections.abc import Callable, Iterable

if sys.platform == "win32":
    from .win32 import msvcrt, winapi

__all__ = ["PipeReader", "new_pipe"]

PIPE_BYTES = 1 << 16
POLL_SECONDS = 0.02
"""How often to ask about an empty pipe or a running process, where the event loop cannot watch it."""


def new_pipe() -> tuple[int, int]:
    """Return the descriptors to read and to write a pipe that holds `PIPE_BYTES`."""
    if sys.platform == "win32":
        reading, writing = winapi.CreatePipe(None, PIPE_BYTES)
        return msvcrt.open_osfhandle(reading, os.O_NOINHERIT), msvcrt.open_osfhandle(writing, os.O_NOINHERIT)
    else:
        return os.pipe()


class PipeReader:
    """Reads text from pipes until they end, and closes them. On Windows, lines are made to end as on Unix."""

    def __init__(self, descriptors: Iterable[int], on_data: Callable[[int, bytes], None]) -> None:
        """Call `on_data` on the running loop, with a descriptor and some bytes from it."""
        self._loop = asyncio.get_running_loop()
        self._open = list(descriptors)
        self._on_data: Callable[[int, bytes], None] = on_data
        if sys.platform == "win32":
            self._timer = self._loop.call_later(POLL_SECONDS, self._look)
        else:
            self._poll = select.poll()
            for descriptor in self._open:
                os.set_blocking(descriptor, False)
                self._poll.register(descriptor, select.POLLIN)
                self._loop.add_reader(descriptor, self._read, descriptor)

    def close(self) -> None:
        """Stop reading."""
        for descriptor in list(self._open):
            self._close(descriptor)
        self._on_data = lambda descriptor, data: None  # It is usually a method of the owner, and so part of a cycle.

    if sys.platform == "win32":

        def drain(self) -> None:
            """Pass on what has been written so far."""
            for descriptor in list(self._open):
                self._read(descriptor)

        def _look(self) -> None:
            is_busy = False
            try:
                for descriptor in list(self._open):
                    is_busy |= self._read(descriptor)
            finally:
                if self._open:
                    self._timer = self._loop.call_later(0 if is_busy else POLL_SECONDS, self._look)

        def _read(self, descriptor: int) -> bool:
            try:
                waiting = int(winapi.PeekNamedPipe(msvcrt.get_osfhandle(descriptor))[0])
            except OSError:
                self._close(descriptor)
                return False
            if waiting:  # it includes a write that still waits for room, and the system may have rounded the size up
                self._on_data(descriptor, os.read(descriptor, min(waiting, 2 * PIPE_BYTES)).replace(b"\r\n", b"\n"))
            return bool(waiting)

        def _close(self, descriptor: int) -> None:
            self._open.remove(descriptor)
            if not self._open:
                self._timer.cancel()
            os.close(descriptor)

    else:

        def drain(self) -> None:
            """Pass on what has been written so far."""
            for descriptor, _ in self._poll.poll(0):
                self._read(descriptor)

        def _read(self, descriptor: int) -> None:
            try:
                data = os.read(descriptor, PIPE_BYTES)
            except BlockingIOError:
                return
            if data:
                self._on_data(descriptor, data)
            else:
                self._close(descriptor)

        def _close(self, descriptor: int) -> None:
            self._open.remove(descriptor)
            self._poll.unregister(descriptor)
            self._loop.remove_reader(descriptor)
            os.close(descriptor)
