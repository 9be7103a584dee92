"""The program of a worker process.

The main thread reads orders from the data socket and runs them. A second thread waits on the control socket, so that
results leave and unstarted tasks go back while a long task runs. Two integers are shared with the node: the position of
the running task, which shows the culprit after a crash, and the position that an interrupt is meant for.
"""

from __future__ import annotations

import asyncio
import contextlib
import importlib
import mmap
import os
import pickle
import signal
import socket
import sys
import threading
from collections import deque
from typing import Any, NamedTuple

from ringcast.clock import monotonic

from .execution import (
    BEGUN,
    DIFFERS,
    Order,
    Refused,
    completed,
    detached_ref,
    dump_result,
    load_call,
    load_function,
)
from .files import Files
from .folders import leave_shuffles_to
from .functions import differs
from .jobs import CHUNK_BYTES, ERROR_BYTES, NUMBERS, PAYLOAD_BYTES, Classes, Payload
from .packing import Packer

RUNNING, INTERRUPTED = 0, 1
SHARED_BYTES = 16
INTERRUPT = signal.SIGUSR1
LENGTH_BYTES = 8


class Setup(NamedTuple):
    """The first message to a worker."""

    node: str
    folders: list[str]
    environment: dict[str, str]
    argv: list[str]


def framed(message: object) -> bytes:
    """Return a message for the data socket. An `Order` or `Report` goes as a plain tuple, which pickles faster."""
    pickled = pickle.dumps(message, 5)
    return len(pickled).to_bytes(LENGTH_BYTES) + pickled


class WorkerMain:
    """The state of a worker process."""

    is_this_process = False

    def __init__(self, data: int, control: int, shared: int) -> None:
        """Take over these file descriptors."""
        self._data, self._control = socket.socket(fileno=data), control
        self._input = self._data.makefile("rb")
        self._shared = memoryview(mmap.mmap(shared, SHARED_BYTES)).cast("q")
        self._lock = threading.Lock()
        self._unstarted: deque[Payload] = deque()
        self._results: list[Payload] = []
        self._kept = self._reported = self._bytes = self._reported_bytes = 0
        self._since = 0.0
        self._classes: Classes = {}
        self._is_calling = False
        self._function: tuple[Payload, Any] = None, None

    def serve(self) -> None:
        """Run orders until the node closes the data socket."""
        with self._data, self._input, contextlib.suppress(EOFError, ConnectionError):
            setup: Setup = self._receive()
            os.environ.clear()
            os.environ.update(setup.environment)
            sys.argv = setup.argv
            self._packer = Packer(setup.node, Files(setup.folders), detached_ref)
            signal.signal(INTERRUPT, self._on_interrupt)
            threading.Thread(target=self._serve_cuts, name="ringcast-worker", daemon=True).start()
            self._data.sendall(framed(os.getpid()))
            while True:
                self._run(*self._next_order())
                leave_shuffles_to(setup.folders[-1])

    def _receive(self) -> Any:
        return pickle.loads(self._input.read(int.from_bytes(self._input.read(LENGTH_BYTES))))

    def _next_order(self) -> tuple[Order, list[str] | None]:
        fields, place = self._receive()
        return Order(*fields), place

    def _send(self, event: object) -> None:
        with self._lock:
            self._data.sendall(framed(event))

    def _run(self, order: Order, place: list[str] | None) -> None:
        """Run an order. `place` is the node's working directory and import path, if they have changed."""
        self._shared[RUNNING] = 0
        self._classes.clear()
        if place is not None:
            with contextlib.suppress(OSError):
                os.chdir(place[0])
            sys.path[:] = place[1:]
        with self._lock:
            self._unstarted, self._results = deque(order.payloads), []
            first = self._unstarted.popleft()  # never given back, so that every chunk makes progress
            self._kept, self._reported, self._bytes, self._reported_bytes = len(order.payloads), 0, 0, 0
            self._since = monotonic()
        try:
            if self._function[0] != order.function:
                self._function = order.function, load_function(self._packer, order)
                self._since = monotonic()
                if differs(self._function[1], order.digest):
                    self._send(DIFFERS)
            self._call_all(order, self._function[1], first)
        except Refused as refused:
            importlib.invalidate_caches()  # the module may be installed before the next attempt
            self._report()
            self._kept = 0
            self._send(refused.args[0])
        else:
            self._report()

    def _call_all(self, order: Order, function: Any, payload: Payload) -> None:
        shared, results, next_payload = self._shared, self._results, self._unstarted.popleft
        direct = NUMBERS | {str} if order.is_map and order.timeout is None else frozenset[type]()
        unpacked = frozenset[type]() if order.keep else NUMBERS
        for position in range(len(order.payloads)):
            try:
                try:
                    self._is_calling = True
                    shared[RUNNING] = position
                    result = function(payload) if type(payload) in direct else self._call(order, function, payload)
                    if type(result) not in unpacked:
                        result = self._dump(order, completed(result))
                finally:
                    self._is_calling = False
            except Refused:
                raise
            except BaseException as error:
                result = self._packer.dump_error(error)
                self._bytes += ERROR_BYTES
            results.append(result)
            try:
                payload = next_payload()
            except IndexError:
                return

    def _call(self, order: Order, function: Any, payload: Payload) -> Any:
        self._is_calling = False  # an interrupt would leave a module half imported
        function, args, kwargs = load_call(self._packer, order, function, payload)
        if order.timeout is not None:
            self._send(BEGUN)
        self._is_calling = True
        self._on_interrupt()
        return function(*args, **kwargs)

    def _dump(self, order: Order, result: object) -> Payload:
        self._is_calling = False
        packed = dump_result(self._packer, order, result, self._classes)
        self._bytes += packed.size - PAYLOAD_BYTES
        if packed.file is not None or self._bytes > 2 * CHUNK_BYTES:
            with self._lock:
                self._give_back()
        return packed.payload

    def _on_interrupt(self, *_: object) -> None:
        if self._is_calling and self._shared[INTERRUPTED] == len(self._results):
            self._is_calling = False
            raise asyncio.CancelledError

    def _serve_cuts(self) -> None:
        signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals())  # they must wake the main thread
        with contextlib.suppress(OSError):
            while os.read(self._control, 64):
                self._report()

    def _give_back(self) -> None:
        """Drop the unstarted tasks from the back, while the main thread may be taking one from the front."""
        with contextlib.suppress(IndexError):
            while True:
                self._unstarted.pop()
                self._kept -= 1

    def _report(self) -> None:
        with self._lock:
            if self._reported >= self._kept:
                return
            for stream in (sys.stdout, sys.stderr):
                with contextlib.suppress(Exception):
                    stream.flush()
            self._give_back()
            results, now, size = self._results[self._reported :], monotonic(), self._bytes - self._reported_bytes
            self._reported += len(results)
            self._reported_bytes += size
            size += PAYLOAD_BYTES * len(results)
            self._data.sendall(framed((results, size, now - self._since, self._kept - self._reported)))
            self._since = now
