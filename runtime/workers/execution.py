"""The messages between a node and its workers, and the loading and packing steps that all workers share."""

import asyncio
import inspect
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, NamedTuple, NoReturn, Protocol, cast

from ringcast.errors import CodecError, Unreachable

from ...actors.ref import UnknownRef
from .application.importer import Modules
from .packing.functions import differs
from .packing.packer import MissingModule, Packed, Packer
from .packing.variables import ReceivedValues
from .payloads import FILE_BYTES, Classes, Payload

if TYPE_CHECKING:
    from .own_node.calls import WorkerCalls


class Order(NamedTuple):
    """A chunk as it is sent. See `Routine` and `Group` for the fields, which travel by position."""

    name: str
    function: Payload
    digest: str
    is_map: bool
    spreads: bool
    is_chunked: bool
    keep: bool
    timeout: float | None
    payloads: list[Payload]
    group: str = ""
    initializer: Payload = None
    tasks_per_worker: int = 0
    carried: bytes = b""


class Notice(NamedTuple):
    """A warning for the submitter's log."""

    what: str
    fields: dict[str, str]


# The submitter recognizes this notice by its text.
REPLACED = (
    "a task ran with your copy of a module in place of the node's, which differs: "
    "if each machine is to keep its own, give the module the line `# ringcast: local`"
)


class Program(NamedTuple):
    """The submitting application: its own modules, the versions of its packages, and the levels of its loggers."""

    modules: Modules
    versions: Mapping[str, str]
    levels: Mapping[str, int] | None

    def other_versions(self, versions: Mapping[str, str]) -> Iterator[Notice]:
        """Yield a notice for each package that has another version here."""
        for name, version in versions.items():
            if self.versions.get(name, version) != version:
                fields = {"package": name, "ours": self.versions[name], "theirs": version}
                yield Notice("a node has another version of a package: install the same on all nodes", fields)


class Scope(NamedTuple):
    """Whom a worker process works for.

    Attributes:
        program: None if the worker imports the modules from its own machine.
        group: If not empty, the worker serves no other group and no other submitter.
        is_redirected: Whether standard output and error go to `deliver`, and not to those of the node.
        is_remote: Whether what `deliver` is given goes to another node.
        deliver: Takes the name of a stream, and text.
        actor: The name of the actor that owns the worker, if one does for good.
    """

    submitter: str
    program: Program | None
    group: str
    is_redirected: bool
    is_remote: bool
    deliver: Callable[[str, str], None]
    actor: str | None = None


class Report(NamedTuple):
    """Results of a chunk's next tasks. The worker keeps `remaining` more tasks, and gives back those behind them."""

    results: list[Payload]
    size: int
    seconds: float
    remaining: int


class Refusal(NamedTuple):
    """The next `tasks` tasks cannot run on this node, perhaps for lack of `module`. The others are given back."""

    tasks: int
    why: str
    module: str | None = None
    is_forbidden: bool = False


class Death(NamedTuple):
    """The worker has ended. After a crash, the lines of `how` behind the first are its Python traceback."""

    how: str


BEGUN = "begun"
"""The function of an order with a timeout is being called."""

NO_VALUES = ReceivedValues([])

Event = Report | Refusal | Death | Notice | str


class Worker(Protocol):
    """Runs one order at a time: a process, the node's event loop, or a simulation of a process."""

    @property
    def position(self) -> int:
        """The position in the order of the task that began last; -1 until the worker has the order."""
        ...

    def start(self, order: Order) -> None:
        """Begin an order."""

    async def next_event(self) -> Event:
        """Wait for the next event. An order ends with a `Refusal`, a `Death`, or a `Report` with nothing remaining."""
        ...

    def cut(self) -> None:
        """Ask for the results so far, and for the tasks that have not begun."""

    def interrupt(self, position: int) -> None:
        """Raise `CancelledError` in the task at `position`, if it is still running and has not had one."""

    def kill(self) -> None:
        """End the worker at once."""

    async def running_line(self) -> str | None:
        """Return the application's line that a process is running, such as ``shop.py:10``, if that can be found."""


class PooledWorker(Worker, Protocol):
    """A `Worker` that is a process, or a simulation of one."""

    calls: WorkerCalls


class Dedication(NamedTuple):
    """Makes a worker serve requests instead of orders, for the rest of its life.

    Attributes:
        make_handler: Is called in the worker with its packer and a function that sends a tuple to the node. It returns
            the function that takes each request, and returns the reply.
        job_kind: The first item of the requests that run a job.
        has_loop: Whether the worker runs an event loop for life. That function is then called on the loop, for each
            message as it arrives, and sends all replies itself.
    """

    make_handler: Callable[[Packer, Callable[[Any], None]], Callable[[Any], Any]]
    job_kind: str
    has_loop: bool = False


class DedicatedWorker(Protocol):
    """A process that has had a `Dedication`, or a simulation of one.

    Attributes:
        ended: Completes with a description of how the process ended, once its subprocesses have ended too.
    """

    pid: int
    calls: WorkerCalls
    ended: asyncio.Future[str]

    def send(self, message: object) -> None:
        """Send a request, which is a plain tuple."""

    async def receive(self) -> Any:
        """Wait for the worker's next tuple, or its `Death`. A cancellation loses nothing."""

    def listen(self, on_message: Callable[[Any], None]) -> None:
        """For a worker with a loop, pass on each message as it arrives. Call this before the first `send`."""

    def wait_briefly(self) -> None:
        """After `listen`, block for up to a millisecond until the worker sends something, and pass that on."""

    def suspend(self, is_suspended: bool) -> None:
        """Suspend the process and its subprocesses, or let them continue."""

    async def running_line(self) -> str | None:
        """See `Worker.running_line`."""

    def resident_bytes(self) -> int | None:
        """Return the memory of the process, if it is known."""

    @property
    def is_signalled(self) -> bool:
        """Whether the process or its server is known to have got SIGTERM, which it may outlast."""
        ...

    @property
    def has_met_memory_limit(self) -> bool:
        """Whether the process has ever been beyond the limit of `NodeConfig.job_memory`."""
        ...

    async def has_server_got_sigterm(self) -> bool:
        """Return whether its server has got SIGTERM since its start, as when a platform signals every process."""
        ...

    def has_subprocesses(self) -> bool:
        """Return whether a process that it has started still runs."""
        ...

    def close(self) -> None:
        """Make an idle process exit."""

    def kill(self) -> None:
        """Kill the process and its subprocesses."""

    def forget(self, how: str) -> None:
        """Stop watching the process, and complete `ended`."""


class Refused(Exception):
    """Ends an order with the `Refusal` that is its argument."""


def load_function(packer: Packer, order: Order) -> Any:
    """Return an order's function, or raise `Refused`."""
    try:
        return packer.load(order.function)
    except CodecError as error:
        raise Refused(Refusal(len(order.payloads), str(error), error.path)) from None
    except Unreachable as error:
        # A lost file is lost for all nodes, so each task fails instead of being offered to another.
        return _raising(error)


def load_carried(packer: Packer, order: Order) -> ReceivedValues:
    """Return the submitter's values of the carried variables, or raise `Refused`."""
    try:
        return ReceivedValues(packer.load(order.carried)) if order.carried else NO_VALUES
    except CodecError as error:
        why = f"a carried variable cannot be loaded: {error}"
        raise Refused(Refusal(len(order.payloads), why, error.path)) from None


def check_code(order: Order, function: object) -> None:
    """Raise `Refused` if the loaded function is not the one that the submitter has."""
    if differs(function, order.digest):
        why = (
            "the function's code differs from the submitter's. Give both the same code, and restart the one that has "
            "imported an earlier version"
        )
        raise Refused(Refusal(len(order.payloads), why))


def _raising(error: Exception) -> Callable[..., NoReturn]:
    def fail(*args: object, **kwargs: object) -> NoReturn:
        raise error.with_traceback(None)

    return fail


def load_call(packer: Packer, order: Order, function: Any, payload: Payload) -> tuple[Any, Any, dict[str, Any]]:
    """Return one task's function, arguments and keywords. Raises `Refused` if another node might be able to."""
    try:
        value = packer.load(payload)
    except CodecError as error:
        is_other_python_version = error.__cause__ is None
        if isinstance(error, MissingModule) or is_other_python_version:
            raise Refused(Refusal(1, str(error), error.path)) from None
        raise
    if order.is_map:
        args = value if order.spreads else (value,)
        return function, args, {}
    own_function, args, kwargs = value
    return (own_function if function is None else function), args, kwargs


def dump_result(packer: Packer, order: Order, result: object, classes: Classes | None = None) -> Packed:
    """Pack a task's result."""
    file_bytes = 0 if order.keep else FILE_BYTES  # a kept result is always a file
    try:
        return packer.dump(result, is_result=True, file_bytes=file_bytes, classes=classes)
    except CodecError as error:
        if inspect.isgenerator(result):
            raise CodecError(f"{error}. A task can also tell an actor each item, with ringcast.own_node()") from None
        raise


def completed(result: Any) -> Any:
    """Return a plain function's result. A coroutine, as from ``lambda: fetch(url)``, is run to its end first."""
    return asyncio.run(result) if inspect.iscoroutine(result) else result


class _NoNode:
    """Takes the place of the router in a worker's refs, and explains why they cannot be called."""

    def __getattr__(self, name: str) -> NoReturn:
        raise RuntimeError(
            "a worker process cannot call actors with `await`: use ringcast.own_node().call(ref.method, …)"
        )


def detached_ref(type_name: str, key: Any, node: str | None) -> object:
    """Return a ref that a worker can pass on, but not call."""
    return UnknownRef(cast("Any", _NoNode()), type_name, key, node)
