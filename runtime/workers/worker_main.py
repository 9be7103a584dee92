"""The program of a worker process.

The main thread reads orders from the data socket and runs them. A second thread answers the node's nudges, so that
results leave and unstarted tasks go back while a long task runs. Two integers are shared with the node: the position of
the running task, which shows the culprit after a crash, and the position that an interrupt is meant for. Behind
them in the same file, a crash leaves its Python traceback.
"""

import asyncio
import contextlib
import functools
import importlib
import mmap
import multiprocessing
import os
import pickle
import sys
import threading
import weakref
from collections import deque
from collections.abc import Callable
from typing import Any, NamedTuple, cast

from ringcast._timing.clock import monotonic
from ringcast.system.child import in_background
from ringcast.system.inspection import AREA_BYTES, InspectedWorker
from ringcast.system.processes import Parent, renew_sigterm_guard
from ringcast.system.standard_streams import StandardStreams, flush_streams, keep_streams_open

from .application.child_processes import pass_code_to_children
from .application.importer import Importer, SentLoader
from .application.sources import survey
from .execution import (
    BEGUN,
    NO_VALUES,
    REPLACED,
    Dedication,
    Notice,
    Order,
    Program,
    Refused,
    check_code,
    completed,
    detached_ref,
    dump_result,
    load_call,
    load_carried,
    load_function,
)
from .output import FallbackHandler
from .own_node import node_line
from .own_node.worker_line import WorkerLine
from .packing.packer import Packer
from .packing.script_state import ScriptState
from .payloads import CHUNK_BYTES, ERROR_BYTES, NUMBERS, PAYLOAD_BYTES, Classes, Payload
from .storage.files import Files
from .storage.folders import leave_shuffles_to

# The indexes of the two shared positions, and the bytes that they take together.
RUNNING = 0
INTERRUPTED = 1
POSITIONS_BYTES = 16

SHARED_BYTES = POSITIONS_BYTES + AREA_BYTES + (1 << 14)
"""The size of the shared file: the positions, the area of `inspection`, and room for the traceback of a crash."""

LENGTH_BYTES = 8
"""The size of the length in front of each message."""

READ_BYTES = 1 << 16
"""The most that an event loop reads from a data socket at once."""

PRIVATE = "private"
"""The worker has imported a module of an application from its own machine. A later submitter may have edited that."""
SPENT = "spent"
"""The worker's initializer has failed, or a task on its device."""


class Setup(NamedTuple):
    """The first message to a worker. With the node's `authkey`, it can use the proxies of the node's managers.

    Attributes:
        is_on_device: Whether it runs tasks on a device, and therefore none after one that has raised.
    """

    node: str
    folders: list[str]
    environment: dict[str, str]
    argv: list[str]
    authkey: bytes
    is_on_device: bool
    carried_names: frozenset[str]


def framed(message: object) -> bytes:
    """Return a message for the data socket. An `Order` or `Report` goes as a plain tuple, which pickles faster."""
    pickled = pickle.dumps(message, 5)
    return len(pickled).to_bytes(LENGTH_BYTES) + pickled


def take_messages(received: bytearray) -> list[Any]:
    """Remove the complete messages from the bytes that a data socket has delivered, and return them."""
    messages: list[Any] = []
    while len(received) >= LENGTH_BYTES:
        end = LENGTH_BYTES + int.from_bytes(received[:LENGTH_BYTES])
        if len(received) < end:
            break
        messages.append(pickle.loads(received[LENGTH_BYTES:end]))
        del received[:end]
    return messages


def work(parent: Parent) -> None:
    """Be a worker until the node closes the data socket."""
    WorkerMain.is_this_process = True
    WorkerMain(parent).serve()


def _call_if_alive(method: weakref.WeakMethod[Callable[[], None]]) -> None:
    """Call a method from a daemon thread that outlives the worker.

    Python never frees what such a thread holds. That would include the globals of tasks, with their unflushed files.
    """
    if (alive := method()) is not None:
        alive()


class WorkerMain:
    """The state of a worker process."""

    is_this_process = False

    def __init__(self, parent: Parent) -> None:
        """Take over the connections to the node."""
        self._parent = parent
        self._data = parent.data
        shared = parent.shared
        self._input = self._data.makefile("rb")
        self._positions = memoryview(mmap.mmap(shared, POSITIONS_BYTES)).cast("q")
        self._inspected = InspectedWorker(shared, POSITIONS_BYTES)

        # The environment in which tasks run.
        self._log_handler = FallbackHandler(parent.pipes[-1])
        self._importer = Importer(is_first=True)
        self._scripts = ScriptState()
        self._program = Program({}, {}, None)
        self._reported_replacements: set[str] = set()
        """The replaced modules of which the current submitter has been told."""
        self._modules_at_start = frozenset(sys.modules)
        self._surveyed_count = len(sys.modules)
        self._folder = ""
        self._has_changed_folder = False
        self._is_initialized = False
        self._is_on_device = False

        # The current order. The thread that answers nudges shares this state and the socket, under the lock.
        self._lock = threading.Lock()
        self._unstarted: deque[Payload] = deque()
        self._results: list[Payload] = []
        self._task_count = 0
        """The number of the order's tasks, without those that have been given back."""
        self._reported_count = 0
        self._result_bytes = 0
        self._reported_bytes = 0
        self._since = 0.0
        self._classes: Classes = {}
        self._is_calling = False
        """Whether the main thread is in a task's own code, where alone it may be interrupted."""
        self._function_payload: Payload = None
        self._function: Any = None
        self._carried = NO_VALUES

    def serve(self) -> None:
        """Run orders until the node closes the data socket."""
        with self._data, self._input, contextlib.suppress(EOFError, ConnectionError):
            setup: Setup = self._receive()
            self._set_up(setup)
            self._data.sendall(framed(os.getpid()))  # this tells the node that the worker is ready
            while True:
                self._handle(self._receive())
                renew_sigterm_guard()
                leave_shuffles_to(setup.folders[-1])

    def _set_up(self, setup: Setup) -> None:
        # The process has inherited the environment of its starter, and the node's may have changed since.
        os.environ.clear()
        os.environ.update(setup.environment)
        sys.argv = setup.argv
        self._is_on_device = setup.is_on_device
        multiprocessing.current_process().authkey = setup.authkey
        pass_code_to_children(self._importer)

        self._packer = Packer(setup.node, Files(setup.folders), detached_ref)
        self._packer.scripts = self._scripts
        # Any thread may call `own_node`, so those calls have a packer of their own.
        for_calls = Packer(setup.node, Files(setup.folders), detached_ref)
        for_calls.scripts = self._scripts.for_replies()
        node_line.process_line = WorkerLine(self._parent.connect, for_calls, setup.carried_names)
        self._carries = bool(setup.carried_names)
        self._scripts.stand_in_for(sys.modules["__main__"])
        self._watch_folder()
        self._parent.redirect()
        keep_streams_open()
        self._log_handler.send_notes()
        on_nudge = functools.partial(_call_if_alive, weakref.WeakMethod(self._report))
        self._parent.listen(on_nudge, self._on_interrupt, self._inspected)

    def _receive(self) -> Any:
        length = int.from_bytes(self._input.read(LENGTH_BYTES))
        return pickle.loads(self._input.read(length))

    def _handle(self, message: Any) -> None:
        if type(message) is tuple:
            self._run(Order(*cast("Any", message)))
        elif type(message) is Dedication:
            serve = self._serve_on_loop if message.has_loop else self._serve_requests
            serve(message)
        else:
            self._enter(*message)

    def _serve_requests(self, dedication: Dedication) -> None:
        """Answer requests until the node closes the data socket, which raises."""
        handle = dedication.make_handler(self._packer, self._send)
        try:
            while True:
                request = self._receive()
                is_job = request[0] == dedication.job_kind
                reply = handle(request)
                del request  # Its arguments may be large.
                flush_streams()
                if is_job:  # What its subprocesses print from now on must not be shown as the next job's.
                    self._parent.renew_pipes()
                self._send(reply)
        finally:
            self._parent.kill_detached()

    def _serve_on_loop(self, dedication: Dedication) -> None:
        """Run an event loop that takes the node's messages, until the node closes the data socket, which raises."""
        loop = asyncio.new_event_loop()
        asyncio.set_event_loop(loop)
        handle = dedication.make_handler(self._packer, self._send)
        received = bytearray()

        def read() -> bytes:
            try:
                return self._input.read1(READ_BYTES)
            except OSError:
                return b""

        def take(data: bytes) -> None:
            if not data:
                loop.stop()
            received.extend(data)
            for message in take_messages(received):
                handle(message)

        def read_on_thread() -> None:
            while data := read():
                loop.call_soon_threadsafe(take, data)
            loop.call_soon_threadsafe(loop.stop)

        loop.call_soon(take, read())  # The first message may be in the buffer of `_input`, which no loop would notice.
        try:
            loop.add_reader(self._data, lambda: take(read()))
        except NotImplementedError:  # on Windows
            in_background(read_on_thread)
        try:
            loop.run_forever()
        finally:
            self._parent.kill_detached()
        loop.close()
        raise EOFError

    def _enter(self, program: Program, paths: list[str]) -> None:
        """Take the modules that are new, and the node's working directory and import path."""
        if not self._is_initialized:  # what an initializer has set remains
            self._folder = paths[0]
            sys.path[:] = paths[1:]
            self._return_to_folder()
        self._importer.update(program.modules)
        if program.levels is not None:
            self._log_handler.follow(program.levels)
        if program.versions != self._program.versions:
            self._surveyed_count = 0  # compare the versions again
        self._program = program
        self._reported_replacements = set()

    def _watch_folder(self) -> None:
        """Notice when a task changes the working directory. Asking for it after each task would be slow."""
        change = os.chdir
        self._change_folder = change

        @functools.wraps(change)
        def chdir(path: Any) -> None:
            change(path)
            self._has_changed_folder = True

        os.chdir = chdir
        vars(sys.modules[os.name])["chdir"] = chdir  # where pickle looks for the function

    def _return_to_folder(self) -> None:
        self._has_changed_folder = False
        with contextlib.suppress(OSError):
            self._change_folder(self._folder)

    def _report_imports(self) -> None:
        """Tell the node of imports that the submitter's program does not account for."""
        for name in self._importer.replaced - self._reported_replacements:
            self._reported_replacements.add(name)
            self._send(Notice(REPLACED, {"module": name}))
        if self._surveyed_count == len(sys.modules):
            return

        own, versions = survey()
        self._surveyed_count = len(sys.modules)
        loaders = [names.get("__loader__") for name, names in own.items() if name not in self._modules_at_start]
        if any(type(loader) is not SentLoader for loader in loaders):
            self._send(PRIVATE)
        used_by_tasks = {name: version for name, version in versions.items() if name not in self._modules_at_start}
        for notice in self._program.other_versions(used_by_tasks):
            self._send(notice)

    def _send(self, event: object) -> None:
        with self._lock:
            self._data.sendall(framed(event))

    def _run(self, order: Order) -> None:
        first_payload = self._begin_order(order)
        try:
            if order.initializer is None or self._is_initialized or self._initialize(order):
                function = self._function_of(order)
                check_code(order, function)
                self._carried = load_carried(self._packer, order)
                self._call_all(order, function, first_payload)
        except Refused as refused:
            importlib.invalidate_caches()  # the module may be installed before the next attempt
            self._report()
            self._task_count = 0  # no report may follow the refusal
            self._send(refused.args[0])
        else:
            self._report_imports()
            self._report()

    def _begin_order(self, order: Order) -> Payload:
        """Reset the state, and take the first task. That is never given back, so that every chunk makes progress."""
        self._positions[RUNNING] = 0
        self._classes.clear()
        with self._lock:
            self._unstarted = deque(order.payloads)
            self._results = []
            self._task_count = len(order.payloads)
            self._reported_count = 0
            self._result_bytes = 0
            self._reported_bytes = 0
            self._since = monotonic()
            return self._unstarted.popleft()

    def _initialize(self, order: Order) -> bool:
        """Run the initializer, or make its failure the result of the first task and return False."""
        with self._scripts.initializing():
            calls = load_function(self._packer, order._replace(function=order.initializer))
        try:
            if calls.__class__ is not tuple:
                calls()  # the initializer's file is lost, and this raises the reason
            for function, args in calls:
                completed(self._scripts.lasting(function)(*args))
        except BaseException as error:
            self._send(SPENT)
            self._results.append({**self._packer.dump_error(error), "initializer": True})
            return False
        with contextlib.suppress(OSError):
            self._folder = os.getcwd()
        self._is_initialized = True
        self._since = monotonic()
        return True

    def _function_of(self, order: Order) -> Any:
        """Return an order's function. It is loaded once for consecutive orders that have the same."""
        if order.function is not None and order.function == self._function_payload:
            return self._function

        self._scripts.begin_function()
        self._packer.forget_classes()
        # The previous function may hold a large model, so it is freed before the next one is loaded.
        self._function_payload = None
        self._function = None
        self._function = self._scripts.lasting(load_function(self._packer, order))
        self._function_payload = order.function
        self._since = monotonic()  # loading does not count as the tasks' running time
        return self._function

    def _call_all(self, order: Order, function: Any, payload: Payload) -> None:
        """Run the tasks of an order, starting with `payload`, until all are done or given back.

        This is the hot loop of a map. It takes no lock, and for numbers it calls no Python code but the function.
        """
        positions = self._positions
        results = self._results
        next_payload = self._unstarted.popleft
        is_direct = order.is_map and order.timeout is None and not self._carries and not order.carried
        direct_arguments = NUMBERS | {str} if is_direct else frozenset[type]()
        direct_results = frozenset[type]() if order.keep else NUMBERS
        streams = StandardStreams()
        is_map = order.is_map
        # An interrupt can arrive until `_is_calling` is cleared, so the outer `try` also covers the `finally`.
        for position in range(len(order.payloads)):
            try:
                try:
                    self._is_calling = True
                    positions[RUNNING] = position
                    if type(payload) in direct_arguments:
                        result = function(payload)
                    else:
                        result = self._call(order, function, payload)
                    if type(result) not in direct_results:
                        result = self._pack_result(order, completed(result))
                finally:
                    self._is_calling = False
            except Refused:
                raise
            except BaseException as error:
                result = self._packer.dump_error(error)
                self._result_bytes += ERROR_BYTES
                if self._is_on_device:  # An error of CUDA lasts as long as its process, and would fail all later tasks.
                    self._send(SPENT)
                    with self._lock:
                        self._give_back()
            results.append(result)
            if self._has_changed_folder:
                self._return_to_folder()
            # Between the items of a map, there is no time for the system calls that find a closed descriptor.
            if not is_map or sys.stdout is not streams.stdout or sys.stderr is not streams.stderr:
                streams.restore()
            try:
                payload = next_payload()
            except IndexError:
                break
        if is_map:
            streams.restore()

    def _call(self, order: Order, function: Any, payload: Payload) -> Any:
        self._is_calling = False  # an interrupt would leave a module half imported
        function, args, kwargs = load_call(self._packer, order, function, payload)
        if order.timeout is not None:
            self._send(BEGUN)
        self._is_calling = True
        self._on_interrupt()  # one may have arrived while the arguments were loaded
        function = self._scripts.lasting(function)
        if self._carries or order.carried:
            bindings = self._carried.bindings()
            return node_line.call_with_carried_values(lambda: completed(function(*args, **kwargs)), bindings)
        return function(*args, **kwargs)

    def _pack_result(self, order: Order, result: object) -> Payload:
        self._is_calling = False
        packed = dump_result(self._packer, order, result, self._classes)
        self._result_bytes += packed.size - PAYLOAD_BYTES
        # Large results end the order early, so that they do not pile up here.
        if packed.file is not None or self._result_bytes > 2 * CHUNK_BYTES:
            with self._lock:
                self._give_back()
        return packed.payload

    def _on_interrupt(self, *_: object) -> None:
        if self._is_calling and self._positions[INTERRUPTED] == len(self._results):
            self._is_calling = False
            raise asyncio.CancelledError

    def _give_back(self) -> None:
        """Drop the unstarted tasks from the back, while the main thread may be taking one from the front."""
        with contextlib.suppress(IndexError):
            while True:
                self._unstarted.pop()
                self._task_count -= 1

    def _report(self) -> None:
        """Send the new results, and give back the tasks that have not begun. Both threads call this."""
        with self._lock:
            if self._reported_count >= self._task_count:
                return
            flush_streams()
            self._give_back()
            results = self._results[self._reported_count :]
            now = monotonic()
            size = self._result_bytes - self._reported_bytes
            self._reported_count += len(results)
            self._reported_bytes += size
            size += PAYLOAD_BYTES * len(results)
            remaining = self._task_count - self._reported_count
            self._data.sendall(framed((results, size, now - self._since, remaining)))
            self._since = now
