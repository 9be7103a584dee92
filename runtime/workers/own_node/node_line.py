"""`NodeLine`: the way from blocking code to its node, and the *operations* that it carries for `own_node`.

A worker process has a `WorkerLine`, a thread of the node a `ThreadLine`, and a simulated worker a `VirtualLine`. Every
worker imports this module, so it imports next to nothing.
"""

from __future__ import annotations

from contextvars import ContextVar
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ringcast.errors import MAYBE_EXECUTED, NodeStopped

if TYPE_CHECKING:
    from ....actors.ref import ActorRef, CallOptions
    from ....actors.run_handle import RunHandle

# The verbs of operations.
CALL = "call"
TELL = "tell"
START = "start"
OPEN_STREAM = "open stream"
NEXT_ITEM = "next item"

NO_STREAM = 0
"""The stream's number in an operation that concerns no stream."""

WAKE_SECONDS = 0.2
"""How often a waiting thread wakes up. On Windows, a signal's handler cannot run before that."""

Operation = tuple[str, int, Any, str, tuple[Any, ...], dict[str, Any]]
"""A verb, a stream's number, the owner of a method, the method's name, its arguments and its keywords.

The owner is `RefParts`, `RunParts`, a `SharedObject`, or None for the node. A plain tuple pickles faster than a class.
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


class NodeLine(Protocol):
    """The way from blocking code to its node."""

    def run(self, operation: Operation) -> Any:
        """Wait for an operation, and return its result or raise its exception."""

    def close_stream(self, stream: int) -> None:
        """End a stream, if it is open, without waiting. The garbage collector may call this on any thread."""


current_line: ContextVar[NodeLine | None] = ContextVar("ringcast_current_line", default=None)
"""Set for worker code that runs in the node's own process: in a simulation, or with ``inline_jobs``."""

process_line: NodeLine | None = None
"""Set in a worker process."""


def parts_of(ref: ActorRef) -> RefParts:
    """Return a ref in the form for an operation."""
    return ref._type_name, ref._key, ref._node, ref._options


def cancelled_by_node() -> NodeStopped:
    """Return the error for code that still waits for an operation which its node has cancelled."""
    what = "a call through own_node() was cancelled, because its job, its actor or its node has stopped"
    return NodeStopped(what, certainty=MAYBE_EXECUTED)
