"""The requests that a dedicated worker answers, and `RequestHandler`, which runs them in its main thread.

A request is a tuple of its kind and the arguments of the handler's method for that kind. A reply is a kind and a
payload. Plain tuples are used because they pickle several times faster than classes. Both ends are always of the same
release, and the node removes all files.
"""

import contextlib
import os
from collections.abc import Callable, Generator, Iterable
from dataclasses import dataclass
from typing import Any, cast

from ringcast.errors import CodecError
from ringcast.system.processes import free_shared_memory_at_exit, renew_sigterm_guard
from ringcast.system.standard_streams import StandardStreams

from ..execution import completed
from ..packing.packer import Packer
from ..packing.variables import import_variables, setting_values
from ..payloads import Payload
from ..worker_main import WorkerMain
from .job_memory import explained, pause_watching, set_process_used, watch_memory

Request = tuple[Any, ...]
Reply = tuple[str, Payload]

PackedCall = tuple[int, Payload, Payload, Payload]
"""A function's number, the function unless the worker has it under that number, the arguments and the keywords."""

UNNUMBERED = 0
"""The number of a function that is sent with each call."""

# The kinds of requests.
CREATE = "create"
CALL = "call"
NEXT_ITEM = "next item"
CLOSE_STREAM = "close stream"
EXIT = "exit"
INITIALIZE = "initialize"
LOAD_JOB = "load job"
RUN_JOB = "run job"

# The kinds of replies. Any number of `PROGRESS` may precede one of the others.
RETURNED = "returned"
RAISED = "raised"
UNSENDABLE = "unsendable"
"""An isolated object's call has returned a value that cannot be packed. The payload is the reason, as text."""
PROGRESS = "progress"


@contextlib.contextmanager
def _do_nothing() -> Generator[None]:
    yield


_GENERATOR_MANAGER = type(_do_nothing())
"""The class of the managers that `contextlib.contextmanager` makes, which has no public name."""


def reason_of(error: CodecError) -> str:
    """Return why a value could not be packed, without the packer's wording, which is about tasks."""
    return str(error.__cause__ or error)


def call_method(target: object, name: str, /, *args: object, **kwargs: object) -> object:
    """Call an object's own method."""
    return getattr(target, name)(*args, **kwargs)


@dataclass(frozen=True, slots=True)
class OwnMethod:
    """Calls an object's own method `name`, or `given` if it has none."""

    name: str
    given: Callable[..., object]

    def __call__(self, target: object, /, *args: object, **kwargs: object) -> object:
        """Call it on `target`."""
        own = getattr(target, self.name, None)
        return self.given(target, *args, **kwargs) if own is None else own(*args, **kwargs)


class RequestHandler:
    """The state of a dedicated worker: one isolated object, or the jobs that it has loaded."""

    def __init__(self, packer: Packer, send: Callable[[Reply], None]) -> None:
        """Use `send`, which is thread-safe, for progress items."""
        self._packer = packer
        self._send = send
        self._object: object = None
        self._exits = contextlib.ExitStack()
        self._functions: dict[int, Callable[..., Any]] = {}
        self._streams: dict[int, Generator[object]] = {}
        self._jobs: dict[str, Callable[..., Any]] = {}
        self._methods: dict[str, Callable[..., object]] = {
            CREATE: self._create,
            CALL: self._call,
            NEXT_ITEM: self._next_item,
            CLOSE_STREAM: self._close_stream,
            EXIT: self._exit,
            INITIALIZE: self._initialize,
            LOAD_JOB: self._load_job,
            RUN_JOB: self._run_job,
        }

    def __call__(self, request: Request) -> Reply:
        """Run a request. No exception ends the process, not even `SystemExit`.

        A child that the code has forked exits here instead. It shares the socket, and would answer for its parent.
        """
        pid = os.getpid()
        try:
            watch_memory()
            result = self._methods[request[0]](*request[1:])
            if os.getpid() != pid:
                raise SystemExit
            return self._reply_with(result, request[0])
        except BaseException as error:
            if os.getpid() != pid:
                raise
            pause_watching()  # Its signal must not interrupt the report.
            return RAISED, self._packer.dump_error(explained(error))
        finally:
            pause_watching()
            renew_sigterm_guard()

    def _reply_with(self, result: object, kind: str) -> Reply:
        try:
            return RETURNED, self._packer.dump(result, is_result=True).payload
        except CodecError as error:
            if kind not in (CALL, NEXT_ITEM):
                raise
            return UNSENDABLE, reason_of(error)

    def _invoke(self, call: PackedCall, *first: object, carried: bytes = b"") -> Any:
        """Run a call under the `carried` values, with `first` in front of its own arguments."""
        number, packed_function, packed_args, packed_kwargs = call
        packer = self._packer
        if packed_function is None:
            function = self._functions[number]
        else:
            function = packer.load(packed_function)
            if number != UNNUMBERED:
                self._functions[number] = function
        args = packer.load(packed_args)
        kwargs: dict[str, object] = packer.load(packed_kwargs) or {}
        if not carried:
            return completed(function(*first, *args, **kwargs))
        with self._setting(carried):  # only now, because loading a script's code makes the stand-ins of its variables
            return completed(function(*first, *args, **kwargs))

    def _setting(self, carried: bytes) -> contextlib.AbstractContextManager[object]:
        """Set the caller's carried variables during a block."""
        if not carried:
            return contextlib.nullcontext()
        values = self._packer.load(carried)
        import_variables(address for address, _ in values)
        return setting_values(values)

    def _set_up(self, call: PackedCall, carried: bytes = b"") -> object:
        """Run a factory or an initializer. What it puts into a script's globals lasts as long as the process."""
        scripts = self._packer.scripts
        with contextlib.nullcontext() if scripts is None else scripts.initializing():
            return self._invoke(call, carried=carried)

    # ---- an isolated object ----------------------------------------------------------------------

    def _create(self, call: PackedCall, carried: bytes) -> None:
        if WorkerMain.is_this_process:  # a simulation runs this in the node's own process
            free_shared_memory_at_exit()
        created = self._set_up(call, carried)
        self._object = created
        if isinstance(created, contextlib.AbstractContextManager):
            with self._setting(carried):
                self._exits.enter_context(cast("contextlib.AbstractContextManager[object]", created))

    def _call(self, call: PackedCall, carried: bytes) -> object:
        return self._invoke(call, self._object, carried=carried)

    def _next_item(self, call: PackedCall | None, stream: int, carried: bytes) -> tuple[object, ...]:
        """Return a tuple with a stream's next item, or an empty one at its end. Only its first request has a call."""
        if call is not None:
            self._streams[stream] = _generator_of(self._invoke(call, self._object, carried=carried))
        try:
            with self._setting(carried):
                return (next(self._streams[stream]),)
        except StopIteration:
            del self._streams[stream]
            return ()

    def _close_stream(self, call: None, stream: int) -> None:
        if stream in self._streams:
            self._streams.pop(stream).close()

    def _exit(self, call: None, packed_failure: Payload) -> None:
        """Close the generators that are still open, and then exit the object, with its actor's failure if any."""
        for generator in self._streams.values():
            self._exits.callback(generator.close)
        # Under `@contextmanager`, an exception would skip the code after a bare ``yield``, and leave a device on.
        is_generator = isinstance(self._object, _GENERATOR_MANAGER)
        self._object = None
        if packed_failure is None or is_generator:
            self._exits.close()
            return

        failure = self._packer.load_error(packed_failure)
        try:
            with self._exits:
                raise failure
        except BaseException as error:
            if error is not failure:
                raise

    # ---- jobs ------------------------------------------------------------------------------------

    def _initialize(self, call: PackedCall) -> None:
        self._set_up(call)

    def _load_job(self, call: PackedCall, name: str) -> None:
        self._jobs[name] = self._invoke(call)

    def _run_job(self, call: PackedCall, name: str, is_process_used: bool = False) -> object:
        set_process_used(is_process_used)
        is_running = True

        def emit(item: object) -> None:
            if is_running:  # a thread that outlives its job must not report progress for the next one
                self._send((PROGRESS, self._packer.dump(item, is_result=True).payload))

        folder = _working_folder()
        streams = StandardStreams()
        try:
            return self._invoke(call, self._jobs[name], emit)
        finally:
            is_running = False
            if WorkerMain.is_this_process:
                streams.restore()
            if _working_folder() != folder:
                with contextlib.suppress(OSError):
                    os.chdir(folder)


def _working_folder() -> str:
    try:
        return os.getcwd()
    except OSError:  # It has been removed.
        return ""


def _generator_of(items: Iterable[object]) -> Generator[object]:
    """Wrap any iterable in a generator. Closing that also closes a generator inside it."""
    yield from items
