"""`ProcessWorker`: the node's handle to one worker process; `worker_main` is the other end."""

from __future__ import annotations

import asyncio
import contextlib
import mmap
import os
import pickle
import signal
import socket
import sys
import tempfile
from typing import Any

from .execution import Death, Event, Order, Report
from .forkserver import kill_group
from .jobs import PAYLOAD_BYTES
from .worker_main import INTERRUPT, INTERRUPTED, LENGTH_BYTES, RUNNING, SHARED_BYTES, Setup, framed


class ProcessWorker:
    """A `Worker` in a process of its own.

    Attributes:
        seed: The hash seed of the process.
        ended: Completes with a description of how the process ended.
    """

    def __init__(self, server: socket.socket, folder: str, slots: int, seed: int) -> None:
        """Ask the fork server for a process. `connect` must be awaited next."""
        self.slots, self.seed = slots, seed
        self._loop = asyncio.get_running_loop()
        self.ended: asyncio.Future[str] = self._loop.create_future()
        self._pid = 0
        self._place: list[str] = []
        self._writer: asyncio.StreamWriter | None = None
        with contextlib.ExitStack() as on_error, tempfile.TemporaryFile(dir=folder, buffering=0) as shared:
            self._data, data = map(on_error.enter_context, socket.socketpair())
            self._control, control = map(on_error.enter_context, socket.socketpair())
            shared.write(bytes(SHARED_BYTES))
            self._shared = memoryview(mmap.mmap(shared.fileno(), SHARED_BYTES)).cast("q")
            with data, control:
                socket.send_fds(server, [b"w"], [data.fileno(), control.fileno(), shared.fileno()])
            on_error.pop_all()
        self._control.setblocking(False)
        self._loop.add_reader(self._control.fileno(), self._on_exit)

    async def connect(self, setup: Setup) -> None:
        """Wait until the process is ready, or raise `OSError`."""
        self._reader, self._writer = await asyncio.open_unix_connection(sock=self._data, limit=1 << 20)
        self._writer.write(framed(setup))
        ready = await self._receive()
        if isinstance(ready, Death):
            raise ChildProcessError(f"the worker process {ready.how}")
        self._pid = ready

    @property
    def position(self) -> int:
        """The position of the task that began last."""
        return self._shared[RUNNING]

    def start(self, order: Order) -> None:
        """Send an order."""
        self._shared[RUNNING] = self._shared[INTERRUPTED] = -1
        place = ["", *sys.path]
        with contextlib.suppress(OSError):
            place[0] = os.getcwd()
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(framed((tuple(order), None if place == self._place else place)))
        self._place = place

    async def next_event(self) -> Event:
        """Wait for the next event."""
        event: Event = await self._receive()
        return event

    def cut(self) -> None:
        """Ask for the results so far, and for the tasks that have not begun."""
        with contextlib.suppress(OSError):
            self._control.send(b"c")

    def interrupt(self, position: int) -> None:
        """Raise `CancelledError` in the task at `position`."""
        self._shared[INTERRUPTED] = position
        if self._pid:
            with contextlib.suppress(OSError):
                os.kill(self._pid, INTERRUPT)

    def kill(self) -> None:
        """Kill the process and its children."""
        if self._pid:
            kill_group(self._pid)

    def close(self) -> None:
        """Close the data socket. An idle worker then exits."""
        if self._writer is None:
            self._data.close()
        elif not self._writer.is_closing():
            self._writer.transport.abort()

    def forget(self, how: str) -> None:
        """Stop watching the process."""
        if not self.ended.done():
            self._pid = 0
            self._loop.remove_reader(self._control.fileno())
            self._control.close()
            self.ended.set_result(how)

    async def _receive(self) -> Any:
        try:
            length = int.from_bytes(await self._reader.readexactly(LENGTH_BYTES))
            event = pickle.loads(await self._reader.readexactly(length))
        except (EOFError, OSError):
            await asyncio.wait([self.ended], timeout=1.0)
            self.kill()  # in case a task has only closed the socket
            return Death(await asyncio.shield(self.ended))
        if event.__class__ is tuple:
            results, size, seconds, remaining = event
            # Workers count a fixed size for a number, but an int can have any length.
            return Report(results, max(size, length + PAYLOAD_BYTES * len(results)), seconds, remaining)
        return event

    def _on_exit(self) -> None:
        try:
            code = int(self._control.recv(64))
        except (OSError, ValueError):
            self.kill()
            self.forget("ended together with its fork server")
        else:
            names = {-number: number.name for number in signal.Signals}
            killed = f"was killed by signal {-code} ({names.get(code, 'unnamed')})"
            self.forget(killed if code < 0 else f"ended with exit code {code}")
