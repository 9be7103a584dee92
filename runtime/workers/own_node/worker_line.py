"""`WorkerLine`: a worker process's end of the calls that it makes through its node; `calls` is the node's.

The calls have a socket of their own, because the node reads the data socket only while it waits for a result. That
socket and two threads exist only from the first call on.

A signal's handler, such as the one that cancels a task, can raise at any point of the main thread, and must not leave
half a frame behind. So a caller writes only frames that the system takes whole or not at all. All other writing, and
all reading, is done by those two threads, which take no signals.

Even a tell waits for its reply, which says that the node has accepted it. That is all the flow control, and it also
puts a thread's tells in front of its result.
"""

import contextlib
import itertools
import math
import os
import socket
import threading
from collections import deque
from collections.abc import Callable, Collection
from queue import Empty, SimpleQueue
from typing import Any

from ringcast.errors import MAYBE_EXECUTED, CallError
from ringcast.system.child import in_background

from ..packing.packer import Packer
from .call_frames import (
    CLOSE_STREAM,
    FORGET,
    FROM_MAIN_THREAD,
    FROM_OTHER_THREAD,
    BrokenFrame,
    CallReply,
    frame_of,
    has_file,
    outcome_of,
    pack_operation,
    take_message,
)
from .node_line import WAKE_SECONDS, Operation, forwarded_turn

_WHOLE_BYTES = 1024
"""A blocking socket never splits so short a write. Linux queues it as one buffer, macOS waits for room if it is below
the low-water mark of 2,048 bytes, and Windows interrupts no write."""

_READ_BYTES = 1 << 16

_Waiter = SimpleQueue["CallReply | BaseException"]
"""Gets the reply to one operation, or the reason why none will come."""


class _ThreadRole(threading.local):
    """Whether this thread is the writer or a reader. The garbage collector may run the application's code on those."""

    serves_calls = False


_this_thread = _ThreadRole()


class WorkerLine:
    """The `NodeLine` of a worker process."""

    def __init__(
        self, connect: Callable[[], socket.socket], packer: Packer, carried_names: Collection[str] = ()
    ) -> None:
        """Use `connect` to get a new socket to the node. `packer` must be thread-safe."""
        self.carried_names = carried_names
        self._connect = connect
        self._packer = packer
        self._pid = os.getpid()
        self._numbers = itertools.count(1)
        self._connection: _CallConnection | None = None
        self._unsent: deque[tuple[int, bytes, _Waiter | None]] = deque()
        """The number, frame and waiter of each request for the writer. One stays here until it has been written."""
        self._wakeups: SimpleQueue[None] = SimpleQueue()
        """Wakes the writer. Unlike an event, it can be used by a signal's handler and by the garbage collector."""
        self._has_writer = threading.Lock()
        """Held by the thread that writes, for the rest of the process's life."""

    def run(self, operation: Operation) -> Any:
        if os.getpid() != self._pid:
            raise RuntimeError(
                "own_node() was called in a process that a worker has forked, which has no node of its own: "
                "return the values to the worker, or use ringcast.connect()"
            )
        if _this_thread.serves_calls:
            raise RuntimeError(
                "own_node() was called by a finalizer on the thread that serves its calls, and would wait for itself: "
                "make the call in a `close` method instead of `__del__`"
            )
        if not self._has_writer.locked():
            in_background(self._write)
        turn = forwarded_turn.get()
        is_awaited = threading.current_thread() is threading.main_thread() if turn is None else turn.is_running
        kind = FROM_MAIN_THREAD if is_awaited else FROM_OTHER_THREAD
        number = next(self._numbers)
        waiter = _Waiter()
        frame = frame_of((kind, number, pack_operation(self._packer, operation)))
        is_known_to_node = True  # This stays true if a task is cancelled, or a signal's handler raises.
        try:
            self._send(number, frame, waiter)
            reply = _wait_for(waiter)
            if isinstance(reply, BaseException):
                is_known_to_node = False
                raise self._no_answer(operation[3], reply)
            is_known_to_node = has_file(reply)
            return outcome_of(self._packer, reply)
        finally:
            if is_known_to_node:
                self._leave_to_writer(number, frame_of((FORGET, number, None)), None)

    def close_stream(self, stream: int) -> None:
        self._leave_to_writer(stream, frame_of((CLOSE_STREAM, stream, None)), None)

    def _no_answer(self, method: str, failure: BaseException) -> BaseException:
        """Return the error for a call whose connection has failed."""
        if isinstance(failure, MemoryError):
            return MemoryError(f"while {method} was called through own_node()")
        return CallError(
            f"{method} has got no answer, because the connection of own_node() to node {self._packer.node} "
            f"has failed ({failure}); either the node stops this process, or other code here has used its socket",
            certainty=MAYBE_EXECUTED,
            method=method,
            node=self._packer.node,
        )

    def _send(self, number: int, frame: bytes, waiter: _Waiter) -> None:
        """Write a short frame at once, unless it would overtake another. Waking the writer costs a third of a call."""
        connection = self._connection
        if connection is not None and connection.failure is None and len(frame) <= _WHOLE_BYTES and not self._unsent:
            connection.send(number, frame, waiter)
        else:
            self._leave_to_writer(number, frame, waiter)

    def _leave_to_writer(self, number: int, frame: bytes, waiter: _Waiter | None) -> None:
        self._unsent.append((number, frame, waiter))
        self._wakeups.put(None)

    def _write(self) -> None:
        """Be the writer."""
        if not self._has_writer.acquire(blocking=False):  # Two threads have made their first calls at once.
            return
        _this_thread.serves_calls = True
        while True:
            self._wakeups.get()
            while self._unsent:
                number, frame, waiter = self._unsent[0]
                try:
                    self._connected().send(number, frame, waiter)
                except (OSError, RuntimeError, MemoryError) as error:  # The last two come from starting the reader.
                    if waiter is not None:
                        waiter.put(error)
                self._unsent.popleft()

    def _connected(self) -> _CallConnection:
        """Return the connection. One that has failed is replaced, because the process may run further jobs."""
        if self._connection is not None and self._connection.failure is not None:
            self._connection.close()
            self._connection = None
        if self._connection is None:
            self._connection = _CallConnection(self._connect())
        return self._connection


class _CallConnection:
    """One socket to the node, with the thread that reads its replies.

    Attributes:
        failure: Why no more replies will come, or None.
    """

    def __init__(self, to_node: socket.socket) -> None:
        self.failure: BaseException | None = None
        self._socket = to_node
        self._writing = threading.RLock()  # A signal's handler may make a call of its own.
        self._waiters: dict[int, _Waiter] = {}
        with contextlib.ExitStack() as on_error:
            on_error.enter_context(to_node)
            in_background(self._read)
            on_error.pop_all()

    def send(self, number: int, frame: bytes, waiter: _Waiter | None) -> None:
        """Write the frame of a request, whose reply goes to `waiter`."""
        if waiter is not None:
            self._waiters[number] = waiter
        try:
            with self._writing:
                self._socket.sendall(frame)
        except OSError as error:
            if error.errno is None:  # A signal's handler has raised it, as for a `TimeoutError` from an alarm.
                raise
            self.failure = error
        if self.failure is not None:  # The reader may have ended before the waiter was added.
            self._fail(self.failure)

    def close(self) -> None:
        """Close the socket, which also ends the reader."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)
        with contextlib.suppress(OSError):  # The application may have closed its descriptor.
            self._socket.close()

    def _read(self) -> None:
        _this_thread.serves_calls = True
        received = bytearray()
        try:
            while data := self._socket.recv(_READ_BYTES):
                received += data
                while (reply := take_message(received, math.inf)) is not None:
                    if (waiter := self._waiters.pop(reply[0], None)) is not None:
                        waiter.put(reply)
        except (OSError, BrokenFrame, MemoryError) as error:
            self._fail(error)
        else:
            self._fail(ConnectionError("the node has closed it"))

    def _fail(self, failure: BaseException) -> None:
        """Mark the connection as failed, and wake each caller that waits for a reply. Any thread may do this."""
        self.failure = failure
        for number in list(self._waiters):
            if (waiter := self._waiters.pop(number, None)) is not None:
                waiter.put(failure)


def _wait_for(waiter: _Waiter) -> CallReply | BaseException:
    while True:
        try:
            return waiter.get(timeout=WAKE_SECONDS)
        except Empty:
            continue
