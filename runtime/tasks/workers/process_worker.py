"""`ProcessWorker`: the node's handle to one worker process; `worker_main` is the other end."""

from __future__ import annotations

import asyncio
import contextlib
import os
import pickle
import re
import sys
from typing import Any, cast

from ringcast._timing.cancellation import shielded
from ringcast.system.processes import Exit, WorkerStarter

from ..importer import Sent
from ..scheduling.jobs import PAYLOAD_BYTES
from .execution import Death, Event, Order, Program, Report, Scope
from .output import Pipes
from .worker_main import (
    INTERRUPTED,
    LENGTH_BYTES,
    POSITIONS_BYTES,
    PRIVATE,
    RUNNING,
    SHARED_BYTES,
    SPENT,
    Setup,
    framed,
)

_BELOW_THE_TASK = re.compile(r"\n(?:.*tasks[/\\]workers[/\\]worker_main\.py|Extension modules:)")


class ProcessWorker:
    """A `Worker` in a process of its own.

    Attributes:
        seed: The hash seed of the process.
        owner: The only submitter whom it may serve, because it has state that is named by no digest.
        group: The group of its first scope, or None before that.
        is_spent: Whether it must take no more orders.
        ended: Completes with a description of how the process ended.
    """

    def __init__(self, starter: WorkerStarter, folder: str, slots: int, seed: int) -> None:
        """Start the process. `connect` must be awaited next."""
        self.slots = slots
        self.seed = seed
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.owner: str | None = None
        self.group: str | None = None
        self.is_spent = False
        self._scope: Scope | None = None
        self._modules: dict[str, Sent] = {}
        self._orders = 0
        self._is_interrupted = False
        self._place: list[str] = []
        self._writer: asyncio.StreamWriter | None = None
        self._child = starter.start(folder, SHARED_BYTES, self._on_exit)
        self._shared = memoryview(self._child.memory)[:POSITIONS_BYTES].cast("q")
        self._pipes = Pipes(self._child.pipes)

    async def connect(self, setup: Setup) -> None:
        """Wait until the process is ready, or raise `OSError`."""
        self._reader, self._writer = await asyncio.open_connection(sock=self._child.data, limit=1 << 20)
        self._writer.write(framed(setup))
        ready = await self._receive()
        if isinstance(ready, Death):
            raise ChildProcessError(f"the worker process {ready.how}")
        self._child.is_ready_as(ready)

    @property
    def position(self) -> int:
        """The position of the task that began last."""
        return self._shared[RUNNING]

    def suits(self, scope: Scope) -> bool:
        """Return whether the worker can serve a scope: it has no other version of any of its modules."""
        assert self._scope is not None
        program = scope.program
        before = self._scope.program
        if self.group != scope.group or self.owner not in (None, scope.submitter):
            return False
        if program is None or before is None or program.modules is before.modules:
            return (program is None) == (before is None)
        return all(self._modules.get(name, sent)[0] == sent[0] for name, sent in program.modules.items())

    def enter(self, scope: Scope) -> None:
        """Tell the process what is new in a scope, and follow the node's working directory and import path."""
        before = self._scope
        self._scope = scope
        self.group = scope.group
        self.owner = scope.submitter if scope.group else self.owner
        self._pipes.deliver = scope.deliver
        self._pipes.is_bounded = scope.is_remote
        place = ["", *sys.path]
        with contextlib.suppress(OSError):
            place[0] = os.getcwd()
        program = scope.program or Program({}, {}, None)
        is_same = before is not None and before.program is scope.program and before.is_redirected == scope.is_redirected
        if not is_same or place != self._place:
            known = self._modules
            self._place = place
            new = {name: sent for name, sent in program.modules.items() if known.get(name, " ")[0] != sent[0]}
            known.update(new)
            self._write([program._replace(modules=new), scope.is_redirected, place])

    def start(self, order: Order) -> None:
        """Send an order."""
        self._shared[RUNNING] = self._shared[INTERRUPTED] = -1
        self._orders += 1
        self.is_spent |= 0 < order.tasks_per_worker <= self._orders
        self._write(tuple(order))

    async def next_event(self) -> Event:
        """Wait for the next event."""
        assert self._scope is not None
        while type(event := await self._receive()) is str and event in (PRIVATE, SPENT):
            self.owner = self._scope.submitter
            self.is_spent = self.is_spent or event == SPENT
        self._pipes.drain()
        if self._is_interrupted and type(event) is Report and not event.remaining:
            self._is_interrupted = False
            if self._child.has_descendants():
                self.kill()  # a worker whose tasks have left nothing running keeps its state
        return cast("Event", event)

    def cut(self) -> None:
        """Ask for the results so far, and for the tasks that have not begun."""
        self._child.nudge()

    def interrupt(self, position: int) -> None:
        """Raise `CancelledError` in the task at `position`."""
        self._shared[INTERRUPTED] = position
        if not self._is_interrupted:
            self._is_interrupted = True
            self._child.track_descendants()
        self._child.interrupt()

    def kill(self) -> None:
        """Kill the process and its children."""
        self.is_spent = True
        self._child.kill()

    def close(self) -> None:
        """Close the data socket. An idle worker then exits."""
        if self._writer is None:
            self._child.data.close()
        elif not self._writer.is_closing():
            self._writer.transport.abort()

    def forget(self, how: str) -> None:
        """Stop watching the process."""
        if not self.ended.done():
            self._shared = memoryview(bytearray(self._shared)).cast("q")
            self._child.close()
            self._pipes.close()
            self.ended.set_result(how)

    def _write(self, message: object) -> None:
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(framed(message))

    async def _receive(self) -> Any:
        try:
            length = int.from_bytes(await self._reader.readexactly(LENGTH_BYTES))
            event = pickle.loads(await self._reader.readexactly(length))
        except (EOFError, OSError):
            await asyncio.wait([self.ended], timeout=1.0)
            self.kill()  # in case a task has only closed the socket
            return Death(await shielded(self.ended))
        if event.__class__ is tuple:
            results, size, seconds, remaining = event
            # Workers count a fixed size for a number, but an int can have any length.
            return Report(results, max(size, length + PAYLOAD_BYTES * len(results)), seconds, remaining)
        return event

    def _on_exit(self, exit: Exit) -> None:
        crash = self._child.memory[POSITIONS_BYTES:].rstrip(b"\0").decode(errors="replace") if exit.is_crash else ""
        traceback = _BELOW_THE_TASK.split(crash)[0].replace("\n\n", "\n")
        self.forget(f"{exit.how}\n{traceback}".strip())
