"""The program of a worker process.

The main thread reads orders from the data socket and runs them. A second thread answers the node's nudges, so that
results leave and unstarted tasks go back while a long task runs. Two integers are shared with the node: the position of
the running task, which shows the culprit after a crash, and the position that an interrupt is meant for. Behind
them in the same file, a crash leaves its Python traceback.
"""

from __future__ import annotations

import asyncio
import contextlib
import faulthandler
import functools
import importlib
import mmap
import multiprocessing
import os
import pickle
import sys
import threading
from collections import deque
from typing import Any, NamedTuple, cast

from ringcast._timing.clock import monotonic
from ringcast.system.processes import Parent

from ..application.sources import survey
from ..functions import differs
from ..importer import Importer, SentLoader
from ..packing import Packer
from ..scheduling.jobs import CHUNK_BYTES, ERROR_BYTES, NUMBERS, PAYLOAD_BYTES, Classes, Payload
from ..script_state import ScriptState
from ..storage.files import Files
from ..storage.folders import leave_shuffles_to
from .execution import (
    BEGUN,
    DIFFERS,
    REPLACED,
    Notice,
    Order,
    Program,
    Refused,
    completed,
    detached_ref,
    dump_result,
    load_call,
    load_function,
)
from .output import FallbackHandler

RUNNING = 0
INTERRUPTED = 1
POSITIONS_BYTES = 16
SHARED_BYTES = 1 << 14
LENGTH_BYTES = 8

PRIVATE = "private"
"""The worker has imported a module of an application from its own machine. A later submitter may have edited that."""
SPENT = "spent"
"""The worker's initializer has failed."""


class Setup(NamedTuple):
    """The first message to a worker. With the node's `authkey`, it can use the proxies of the node's managers."""

    node: str
    folders: list[str]
    environment: dict[str, str]
    argv: list[str]
    authkey: bytes


def framed(message: object) -> bytes:
    """Return a message for the data socket. An `Order` or `Report` goes as a plain tuple, which pickles faster."""
    pickled = pickle.dumps(message, 5)
    return len(pickled).to_bytes(LENGTH_BYTES) + pickled


def work(parent: Parent) -> None:
    """Be a worker until the node closes the data socket."""
    WorkerMain.is_this_process = True
    WorkerMain(parent).serve()


class WorkerMain:
    """The state of a worker process."""

    is_this_process = False

    def __init__(self, parent: Parent) -> None:
        """Take over the connections to the node."""
        self._parent = parent
        self._data = parent.data
        shared = parent.shared
        self._input = self._data.makefile("rb")
        self._shared = memoryview(mmap.mmap(shared, POSITIONS_BYTES)).cast("q")
        os.lseek(shared, POSITIONS_BYTES, os.SEEK_SET)
        faulthandler.enable(shared, all_threads=False)
        self._outlet = FallbackHandler(parent.pipes[-1])
        self._importer = Importer(is_first=True)
        self._scripts = ScriptState()
        self._program = Program({}, {}, None)
        self._told: set[str] = set()
        """The replaced modules of which the current submitter has been told."""
        self._resident = frozenset(sys.modules)
        self._surveyed = len(sys.modules)
        self._folder = ""
        self._has_moved = False
        self._is_initialized = False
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
            self._packer.scripts = self._scripts
            self._scripts.stand_in_for(sys.modules["__main__"])
            multiprocessing.current_process().authkey = setup.authkey
            self._watch_folder()
            self._parent.listen(self._report, self._on_interrupt)
            self._data.sendall(framed(os.getpid()))
            while True:
                self._serve(self._receive())
                leave_shuffles_to(setup.folders[-1])

    def _receive(self) -> Any:
        return pickle.loads(self._input.read(int.from_bytes(self._input.read(LENGTH_BYTES))))

    def _serve(self, message: Any) -> None:
        if type(message) is tuple:
            self._run(Order(*cast("Any", message)))
        else:
            self._enter(*message)

    def _enter(self, program: Program, is_redirected: bool, place: list[str]) -> None:
        """Take the modules that are new, and the node's working directory and import path."""
        if not self._is_initialized:  # what an initializer has set remains
            self._folder, sys.path[:] = place[0], place[1:]
            self._return_to_folder()
        self._importer.update(program.modules)
        self._parent.redirect(is_redirected)
        if program.levels is not None:
            self._outlet.follow(program.levels)
        if program.versions != self._program.versions:
            self._surveyed = 0
        self._program = program
        self._told = set()

    def _watch_folder(self) -> None:
        """Notice when a task changes the working directory. Asking for it after each task would be slow."""
        change = self._change_folder = os.chdir

        @functools.wraps(change)
        def chdir(path: Any) -> None:
            change(path)
            self._has_moved = True

        os.chdir = vars(sys.modules[os.name])["chdir"] = chdir

    def _return_to_folder(self) -> None:
        self._has_moved = False
        with contextlib.suppress(OSError):
            self._change_folder(self._folder)

    def _survey(self) -> None:
        """Tell the node of imports that the submitter's program does not account for."""
        for name in self._importer.replaced - self._told:
            self._told.add(name)
            self._send(Notice(REPLACED, {"module": name}))
        if self._surveyed != len(sys.modules):
            own, versions = survey()
            self._surveyed = len(sys.modules)
            new = [names for name, names in own.items() if name not in self._resident]
            if any(type(names.get("__loader__")) is not SentLoader for names in new):
                self._send(PRIVATE)
            for notice in self._program.other_versions(
                {n: it for n, it in versions.items() if n not in self._resident}
            ):
                self._send(notice)

    def _send(self, event: object) -> None:
        with self._lock:
            self._data.sendall(framed(event))

    def _run(self, order: Order) -> None:
        self._shared[RUNNING] = 0
        self._classes.clear()
        with self._lock:
            self._unstarted = deque(order.payloads)
            self._results = []
            first = self._unstarted.popleft()  # never given back, so that every chunk makes progress
            self._kept = len(order.payloads)
            self._reported = 0
            self._bytes = 0
            self._reported_bytes = 0
            self._since = monotonic()
        try:
            if order.initializer is None or self._is_initialized or self._initialize(order):
                self._call_all(order, self._loaded(order), first)
        except Refused as refused:
            importlib.invalidate_caches()  # the module may be installed before the next attempt
            self._report()
            self._kept = 0
            self._send(refused.args[0])
        else:
            self._survey()
            self._report()

    def _initialize(self, order: Order) -> bool:
        """Run the initializer, or make its failure the result of the first task and return False."""
        with self._scripts.initializing():
            calls = load_function(self._packer, order._replace(function=order.initializer))
        try:
            for function, args in calls if calls.__class__ is tuple else calls():  # that raises why a file is lost
                completed(self._scripts.lasting(function)(*args))
        except BaseException as error:
            self._send(SPENT)
            self._results.append({**self._packer.dump_error(error), "initializer": True})
            return False
        with contextlib.suppress(OSError):
            self._folder = os.getcwd()
        self._is_initialized, self._since = True, monotonic()
        return True

    def _loaded(self, order: Order) -> Any:
        if order.function is None or self._function[0] != order.function:
            self._scripts.begin_job()
            self._packer.forget_classes()
            self._function = None, None
            function = self._scripts.lasting(load_function(self._packer, order))
            self._function, self._since = (order.function, function), monotonic()
            if order.digest and differs(function, order.digest):
                self._send(DIFFERS)
        return self._function[1]

    def _call_all(self, order: Order, function: Any, payload: Payload) -> None:
        shared = self._shared
        results = self._results
        next_payload = self._unstarted.popleft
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
            if self._has_moved:
                self._return_to_folder()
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
        return self._scripts.lasting(function)(*args, **kwargs)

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
            results = self._results[self._reported :]
            now = monotonic()
            size = self._bytes - self._reported_bytes
            self._reported += len(results)
            self._reported_bytes += size
            size += PAYLOAD_BYTES * len(results)
            self._data.sendall(framed((results, size, now - self._since, self._kept - self._reported)))
            self._since = now
