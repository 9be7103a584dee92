"""`ProcessWorker`: the node's handle to one worker process; `worker_main` is the other end."""

import asyncio
import contextlib
import os
import pickle
import re
import sys
from collections.abc import Callable
from contextvars import Context
from functools import partial
from typing import Any, cast

from ringcast._timing.cancellation import shielded
from ringcast.system.pipes import waiter_for
from ringcast.system.processes import Exit, WorkerStarter

from .application.importer import Sent
from .execution import Death, Event, Order, Program, Report, Scope
from .own_node.calls import WorkerCalls
from .payloads import PAYLOAD_BYTES
from .running_line import StackReader
from .worker_main import (
    INTERRUPTED,
    LENGTH_BYTES,
    POSITIONS_BYTES,
    PRIVATE,
    READ_BYTES,
    RUNNING,
    SHARED_BYTES,
    SPENT,
    Setup,
    framed,
    take_messages,
)
from .worker_pipes import Pipes, WorkerOutput

_BELOW_THE_TASK = re.compile(
    r"\n(?:.*runtime[/\\](?:workers[/\\](?:worker_main|dedicated[/\\]requests)|isolation[/\\]inside[/\\]\w+)\.py"
    r"|Extension modules:)"
)
"""Where the task's own frames end in the traceback of a crash."""


EOF_SECONDS = 1.0
"""How long a worker may live on after its data socket has ended."""


class _MessageReader(asyncio.BufferedProtocol):
    """Passes on the messages of a data socket, without the task and the loop iteration that a stream would need."""

    def __init__(self, on_message: Callable[[Any], None], on_end: Callable[[], None]) -> None:
        self._callbacks: tuple[Callable[[Any], None], Callable[[], None]] | None = on_message, on_end
        self.buffer = memoryview(bytearray(READ_BYTES))
        self._received = bytearray()

    def get_buffer(self, sizehint: int) -> memoryview:
        return self.buffer

    def buffer_updated(self, nbytes: int) -> None:
        assert self._callbacks is not None
        on_message, _ = self._callbacks
        self._received += self.buffer[:nbytes]
        for message in take_messages(self._received):
            on_message(message)

    def connection_lost(self, exc: Exception | None) -> None:
        assert self._callbacks is not None
        _, on_end = self._callbacks
        self._callbacks = None  # They lead back to this object.
        on_end()


class ProcessWorker:
    """A `Worker` or a `DedicatedWorker` in a process of its own.

    Attributes:
        seed: The hash seed of the process.
        owner: The only submitter whom it may serve, because it has state that is named by no digest.
        group: The group of its first scope, or None before that.
        is_spent: Whether it must take no more orders.
        calls: Serves the calls that the process makes with `own_node`.
        ended: Completes with a description of how the process ended.
    """

    def __init__(self, starter: WorkerStarter, folder: str, slots: int, seed: int, output: WorkerOutput) -> None:
        """Start the process. `connect` must be awaited next."""
        self.pid = 0
        self.slots = slots
        self.seed = seed
        self.ended: asyncio.Future[str] = asyncio.get_running_loop().create_future()
        self.owner: str | None = None
        self.group: str | None = None
        self.is_spent = False
        self._scope: Scope | None = None
        self._modules: dict[str, Sent] = {}
        self._orders_started = 0
        self._is_interrupted = False
        self._is_closed = False
        self._paths: list[str] = []
        """The working directory, followed by the import path, as they were last sent."""
        self.calls = WorkerCalls()
        self._writer: asyncio.StreamWriter | None = None
        self._length: int | None = None
        """The length of the message that is being received. It is kept here in case the reader is cancelled."""
        self._child = starter.start(folder, SHARED_BYTES, self._on_exit)
        self._child.on_connection = self.calls.accept
        self._positions = memoryview(self._child.memory)[:POSITIONS_BYTES].cast("q")
        self._stack = StackReader(self._child)
        self._pipes = Pipes(self._child.pipes, output, partial(getattr, self.calls, "context"))
        self._child.on_new_pipes = self._renew_pipes

    def _renew_pipes(self, descriptors: list[int]) -> None:
        self._pipes = self._pipes.replaced_by(descriptors)

    async def connect(self, setup: Setup) -> None:
        """Wait until the process is ready, or raise `OSError`."""
        self._reader, self._writer = await asyncio.open_connection(sock=self._child.data, limit=1 << 20)
        self._writer.write(framed(setup))
        ready = await self._receive()
        if isinstance(ready, Death):
            raise ChildProcessError(
                f"the worker process {ready.how} before it was ready for tasks; see the node's stderr for the cause"
            )
        self.pid = ready
        self._child.is_ready_as(ready)

    @property
    def position(self) -> int:
        """The position of the task that began last."""
        return self._positions[RUNNING]

    def suits(self, scope: Scope) -> bool:
        """Return whether the worker can serve a scope: it has no other version of any of its modules."""
        assert self._scope is not None
        program = scope.program
        before = self._scope.program
        if self.group != scope.group or self.owner not in (None, scope.submitter):
            return False
        if program is None or before is None:
            return program is before
        if program.modules is before.modules:
            return True
        return not any(name in self._modules for name in self._changed_modules(program))

    def enter(self, scope: Scope) -> None:
        """Tell the process what is new in a scope, and follow the node's working directory and import path."""
        before = self._scope
        self._scope = scope
        self.group = scope.group
        if scope.group:
            self.owner = scope.submitter
        self._pipes.deliver = scope.deliver
        self._pipes.is_redirected = scope.is_redirected
        self._pipes.is_bounded = scope.is_remote
        self._pipes.actor = scope.actor

        paths = ["", *sys.path]
        with contextlib.suppress(OSError):  # the working directory has been removed
            paths[0] = os.getcwd()
        is_same = before is not None and before.program is scope.program
        if is_same and paths == self._paths:
            return

        program = scope.program or Program({}, {}, None)
        changed = self._changed_modules(program)
        self._modules.update(changed)
        self._paths = paths
        self.send([program._replace(modules=changed), paths])

    def _changed_modules(self, program: Program) -> dict[str, Sent]:
        """Return the modules that the process lacks, or has with another digest."""
        known = self._modules
        return {name: sent for name, sent in program.modules.items() if name not in known or known[name][0] != sent[0]}

    def start(self, order: Order) -> None:
        """Send an order."""
        self._positions[RUNNING] = -1
        self._positions[INTERRUPTED] = -1
        self._orders_started += 1
        if 0 < order.tasks_per_worker <= self._orders_started:
            self.is_spent = True
        self.send(tuple(order))

    async def next_event(self) -> Event:
        """Wait for the next event."""
        assert self._scope is not None
        event = await self._receive()
        while type(event) is str and event in (PRIVATE, SPENT):
            self.owner = self._scope.submitter
            if event == SPENT:
                self.is_spent = True
            event = await self._receive()

        self._pipes.drain()
        if self._is_interrupted and type(event) is Report and not event.remaining:
            self._is_interrupted = False
            # The subprocesses of a cancelled task must end with it. Without any, the worker keeps its state.
            if self._child.has_descendants():
                self.kill()
        return cast("Event", event)

    def cut(self) -> None:
        self._child.nudge()

    def interrupt(self, position: int) -> None:
        """Raise `CancelledError` in the task at `position`."""
        self._positions[INTERRUPTED] = position
        if not self._is_interrupted:
            self._is_interrupted = True
            self._child.track_descendants()
        self._child.interrupt()

    def kill(self) -> None:
        """Kill the process and its children."""
        self.is_spent = True
        self._child.kill()
        self.calls.close()

    def close(self) -> None:
        """Close the data socket. An idle worker then exits."""
        self._is_closed = True
        if self._writer is None:
            self._child.data.close()
        elif not self._writer.is_closing():
            self._writer.close()  # On Python 3.14, `abort` alone leaves the transport in a reference cycle.
            self._writer.transport.abort()

    def forget(self, how: str) -> None:
        """Stop watching the process."""
        if not self.ended.done():
            # Keep a copy, because `position` is read after the shared memory has been closed.
            self._positions = memoryview(bytearray(self._positions)).cast("q")
            self._child.close()
            self._pipes.outlast_worker()
            self.calls.close()
            self.ended.set_result(how)

    def suspend(self, is_suspended: bool) -> None:
        """Suspend the process and its children, or let them continue."""
        self._child.suspend(is_suspended)

    async def running_line(self) -> str | None:
        return await self._stack.running_line(self.pid) if self.pid else None

    def admit_sampler(self, pid: int) -> None:
        """Let a process read this one's memory. 0 says that it has ended."""
        if not self.ended.done():
            self._stack.area.admit_sampler(pid)
            if pid:
                self._child.inspect()

    def resident_bytes(self) -> int | None:
        return self._child.resident_bytes()

    @property
    def is_signalled(self) -> bool:
        return self._child.is_signalled

    @property
    def has_met_memory_limit(self) -> bool:
        return self._child.has_met_memory_limit

    async def has_server_got_sigterm(self) -> bool:
        return await self._child.has_server_got_sigterm()

    def has_subprocesses(self) -> bool:
        return self._child.has_descendants()

    def send(self, message: object) -> None:
        """Send a message, unless the data socket is closed."""
        if self._writer is not None and not self._writer.is_closing():
            self._writer.write(framed(message))

    async def receive(self) -> Any:
        """Wait for a dedicated worker's next message, or its `Death`. Its output so far is delivered first."""
        message, _ = await self._read_message()
        self._pipes.drain()
        return message

    def listen(self, on_message: Callable[[Any], None]) -> None:
        assert self._writer is not None

        def deliver(message: object) -> None:
            if not self._pipes.is_far_behind:  # Otherwise its pipes stay full, which slows down what it prints.
                self._pipes.drain()
            on_message(message)

        def on_end() -> None:
            if not self.ended.done():  # It is about to, unless its code has only closed the socket.
                asyncio.get_running_loop().call_later(EOF_SECONDS, self._kill_unless_ended, context=Context())

        # A reader runs in the context in which it was added. That must not be the turn that has started the worker.
        transport = cast("asyncio.Transport", self._writer.transport)
        transport.pause_reading()
        self._listener = _MessageReader(deliver, on_end)
        self._wait_for_data = waiter_for(self._child.data.fileno())
        transport.set_protocol(self._listener)
        Context().run(transport.resume_reading)

    def wait_briefly(self) -> None:
        assert self._writer is not None
        if self._writer.is_closing() or not self._wait_for_data(1):
            return
        try:
            count = self._child.data.recv_into(self._listener.buffer)
        except OSError:
            return  # The loop finds the end of the socket too.
        self._listener.buffer_updated(count)

    def _kill_unless_ended(self) -> None:
        if not self.ended.done() and not self._is_closed:
            self.kill()

    async def _read_message(self) -> tuple[Any, int]:
        """Return the next message and its length."""
        if self._pipes.is_far_behind:
            await self._pipes.wait_for_streams()
        try:
            if self._length is None:
                self._length = int.from_bytes(await self._reader.readexactly(LENGTH_BYTES))
            pickled = await self._reader.readexactly(self._length)
            self._length = None
            return pickle.loads(pickled), len(pickled)
        except EOFError, OSError:
            await asyncio.wait([self.ended], timeout=EOF_SECONDS)
            self.kill()  # in case a task has only closed the socket
            return Death(await shielded(self.ended)), 0

    async def _receive(self) -> Any:
        event, length = await self._read_message()
        if event.__class__ is tuple:
            results, size, seconds, remaining = event
            # Workers count a fixed size for a number, but an int can have any length.
            return Report(results, max(size, length + PAYLOAD_BYTES * len(results)), seconds, remaining)
        return event

    def _on_exit(self, exit: Exit) -> None:
        traceback = self._crash_traceback() if exit.is_crash else ""
        self.forget(f"{exit.how}\n{traceback}".strip())

    def _crash_traceback(self) -> str:
        """Return the task's frames from what `faulthandler` has written to the shared memory."""
        text = self._stack.area.take_crash()
        return _BELOW_THE_TASK.split(text)[0].replace("\n\n", "\n")
