"""`NodeLine`: the way from blocking code to its node, and the *operations* that it carries for `own_node`.

A worker process has a `WorkerLine`, a thread of the node a `ThreadLine`, and a simulated worker a `VirtualLine`. Every
worker imports this module, so it imports next to nothing.
"""

from collections.abc import Callable, Collection, Mapping
from contextvars import ContextVar, copy_context
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ringcast.errors import MAYBE_EXECUTED, NodeStopped

if TYPE_CHECKING:
    from ringcast.security.identity import Identity

    from ....actors.ref import ActorRef, CallOptions
    from ....actors.run_handle import RunHandle


# The verbs of operations.
CALL = "call"
TELL = "tell"
START = "start"
OPEN_STREAM = "open stream"
NEXT_ITEM = "next item"
WITH_VALUES = "with values"
"""Its owner is another operation, and its keywords are the carried variables that the calling code has set."""

NO_STREAM = 0
"""The stream's number in an operation that concerns no stream."""

WAKE_SECONDS = 0.2
"""How often a waiting thread wakes up. On Windows, a signal's handler cannot run before that."""

Operation = tuple[str, int, Any, str, tuple[Any, ...], dict[str, Any]]
"""A verb, a stream's number, the owner of a method, the method's name, its arguments and its keywords.

The owner is `RefParts`, `RunParts`, a `SharedObject`, `OwnActor`, or None for the node. A plain tuple pickles faster
than a class.
"""

RefParts = tuple[str, Any, "str | None", "CallOptions | None"]
"""A ref as the owner of a method. Unlike a pickled ref, it keeps the options of `using`."""


class RunParts(NamedTuple):
    """The handle of a run as the owner of a method, with the ref to its actor."""

    handle: RunHandle[Any]
    ref: RefParts


class SharedObject(NamedTuple):
    """A queue or a topic as the owner of a method: the arguments with which the node opens it."""

    args: tuple[Any, ...]
    options: dict[str, Any]


class OwnActor(NamedTuple):
    """The context of the isolated actor that runs in the calling process, as the owner of a method."""


class ForwardedTurn:
    """A turn of an isolated actor, in its process. The tasks and threads that it starts inherit it."""

    __slots__ = ("caller", "is_running")

    def __init__(self, caller: Identity | None) -> None:
        self.caller = caller
        self.is_running = True


forwarded_turn: ContextVar[ForwardedTurn | None] = ContextVar("ringcast_forwarded_turn", default=None)
"""While that turn runs, the calls of its code belong to the node's turn."""


class NodeLine(Protocol):
    """The way from blocking code to its node."""

    @property
    def carried_names(self) -> Collection[str]:
        """The names of the variables of ``Node(carry=…)``, whose values must be sent with each operation."""
        ...

    def run(self, operation: Operation) -> Any:
        """Wait for an operation, and return its result or raise its exception."""

    def close_stream(self, stream: int) -> None:
        """End a stream, if it is open, without waiting. The garbage collector may call this on any thread."""


current_line: ContextVar[NodeLine | None] = ContextVar("ringcast_current_line", default=None)
"""Set for worker code that runs in the node's own process: in a simulation, or with ``inline_jobs``."""

process_line: NodeLine | None = None
"""Set in a worker process."""


def run_with_carried_values(line: NodeLine, operation: Operation) -> Any:
    """Run an operation under the values that the calling code has given to carried variables."""
    return line.run(with_carried_values(line.carried_names, operation))


def with_carried_values(names: Collection[str], operation: Operation) -> Operation:
    """Return an operation together with the values that the calling code has given to the variables of these names."""
    if names:
        values = {variable.name: value for variable, value in copy_context().items() if variable.name in names}
        if values:
            return (WITH_VALUES, NO_STREAM, operation, operation[3], (), values)
    return operation


def call_with_carried_values[R](call: Callable[[], R], bindings: Mapping[ContextVar[Any], Any]) -> R:
    """Call a task under its submitter's values, and leave no carried variable to the next task in its process.

    Other variables last, as in any pool, because a module that the task imports may set one for good.
    """
    line = current_line.get() or process_line
    names = () if line is None else line.carried_names
    if not names and not bindings:
        return call()
    context = copy_context()
    for variable, value in bindings.items():
        context.run(variable.set, value)
    try:
        return context.run(call)
    finally:
        for variable, value in context.items():
            if variable not in bindings and variable.name not in names:
                variable.set(value)


def parts_of(ref: ActorRef) -> RefParts:
    """Return a ref in the form for an operation."""
    return ref._type_name, ref._key, ref._node, ref._options


def cancelled_by_node() -> NodeStopped:
    """Return the error for code that still waits for an operation which its node has cancelled."""
    what = "a call through own_node() was cancelled, because its job, its actor or its node has stopped"
    return NodeStopped(what, certainty=MAYBE_EXECUTED)
