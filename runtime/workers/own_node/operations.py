"""`Operations`: does on the node what blocking code has asked of `own_node`.

An operation is an ordinary call of the node's own refs and handles, so it has exactly the node's rights. It runs in a
copy of the context of the handler or job that waits for the code, if there is one. The rules of that turn therefore
apply: its deadline, call chain, trace, carried variables and commit. A carried variable that the code has set has that
value instead.
"""

import contextlib
from collections.abc import AsyncIterator, Callable
from contextvars import Context, copy_context
from datetime import timedelta
from typing import TYPE_CHECKING, Any, cast

from ringcast.errors import NOT_SENT, CallError, NodeStopped

from ....actors.actor import actor_type
from ....actors.indexes import IndexAccess
from ....actors.naming import find_class, provisional_classes
from ....actors.patience import is_patient_function
from ....actors.ref import ActorRef, display, unknown_stream
from ....actors.run_handle import RunHandle, start
from ....actors.turn import running_turn, set_turn
from ....actors.verbs import message_parts, tell
from ...activation.placement.ownership import check_not_fenced
from ...activation.turns.carry import current_values
from ...routing.batches import BatchReader
from .node_line import (
    CALL,
    NEXT_ITEM,
    OPEN_STREAM,
    START,
    TELL,
    WITH_VALUES,
    Operation,
    OwnActor,
    RefParts,
    RunParts,
    SharedObject,
)

if TYPE_CHECKING:
    from ....actors.placement import Placement
    from ....actors.props import Props
    from ....actors.supervision import Restart
    from ...activation.host import Host

STREAMS_MAX = 1000
"""How many streams one worker process may have open."""

_MAY_WAIT_FOR_JOB = frozenset({"result", "follow", "run"})
"""The methods of a job's handle and of its actor that end only when the job does."""


class Operations:
    """Runs the operations of one worker or thread, and keeps its open streams."""

    def __init__(self, host: Host, own_actor: object = None) -> None:
        self._host = host
        self._own_actor = own_actor
        self._streams: dict[int, BatchReader[Any]] = {}

    async def run(self, operation: Operation, work: Context | None = None) -> Any:
        """Return the result of an operation. A stream's items come in a list, which is empty at the end.

        `work` is the context of the job or the call for which the process is used, whichever of its threads asks.
        """
        verb, stream, owner, name, args, kwargs = operation
        if work is not None and work.get(is_patient_function):  # Only the main thread's calls have a copy of `work`.
            is_patient_function.set(True)
        if verb == WITH_VALUES:
            assert self._host.router.carry is not None, "the names have come from this node"
            self._host.router.carry.set_values(kwargs)
            return await self.run(owner, work)
        if verb == NEXT_ITEM:
            return await self._next_items(stream, name)

        target = self._bound(owner)
        if name in _MAY_WAIT_FOR_JOB and verb in (CALL, OPEN_STREAM):
            await self._refuse_wait_for_plain_job(operation, target, copy_context() if work is None else work.copy())
        method = getattr(target, name)
        if verb == TELL:
            return await tell(method, *args, **kwargs)
        if verb == START:
            return await start(method, *args, **kwargs)
        if verb == OPEN_STREAM:
            self._check_room_for_stream(name)
            is_query = owner is None and name == "find"
            self._streams[stream] = BatchReader(_open_stream(method, args, kwargs), is_query=is_query)
            return await self._next_items(stream, name)
        result = method(*args, **kwargs)
        if isinstance(result, AsyncIterator):
            items = f"own_node().stream(ref.{name}, …)" if self._own_actor is None else "it"
            raise TypeError(f"{name} streams its reply: iterate over {items}")
        return await result

    def close_stream(self, stream: int) -> None:
        """End a stream, if it is open."""
        if stream in self._streams:
            self._host.background(_close(self._streams.pop(stream)))

    def drop_streams(self) -> None:
        """Let go of all open streams, which ends them."""
        self._streams.clear()

    async def _refuse_wait_for_plain_job(self, operation: Operation, target: object, work: Context) -> None:
        """Raise if one plain job would wait for another. Enough of them would hold all processes, and stop all jobs."""
        _, _, _, name, args, kwargs = operation
        handle = cast("RunHandle[object]", target) if isinstance(target, RunHandle) else None
        ref = cast("object", target if handle is None else handle._ref)
        turn = work.run(running_turn)
        if turn is None or not turn.cell.actor_class.is_plain_job or not isinstance(ref, ActorRef):
            return
        if not self._host.classes.named(ref._type_name).is_plain_job:
            return
        if handle is not None:
            is_poll = name == "result" and (args[0] if args else kwargs.get("timeout")) in (0, timedelta())
            if is_poll or await handle.status() in ("done", "failed", "cancelled"):
                return
        raise RuntimeError(
            f"the job {turn.cell.name} cannot wait for the job {display(ref._type_name, ref._key)}, because it would "
            "keep a process that the other needs. Call that job's function directly, enqueue the rest of the work "
            "with current_job().enqueue(…), or make both jobs steps of a workflow"
        )

    def _check_room_for_stream(self, name: str) -> None:
        if len(self._streams) >= STREAMS_MAX:
            raise CallError(
                f"{name} was not called, because this process has {STREAMS_MAX:,} streams of own_node() open: "
                "read each stream to its end, or close it",
                certainty=NOT_SENT,
                method=name,
                node=self._host.node_id,
            )

    async def _next_items(self, stream: int, name: str) -> list[Any]:
        if stream not in self._streams:
            what = f"the stream of {name} has ended, because the connection to its node was interrupted: open it again"
            raise CallError(what, method=name, node=self._host.node_id)
        return await self._streams[stream].next()

    def _bound(self, owner: Any) -> Any:
        """Return this node's own ref or handle for the owner of a method."""
        if type(owner) is tuple:
            return self._ref(cast("RefParts", owner))
        if type(owner) is RunParts:
            return owner.handle._through(self._ref(owner.ref))
        if type(owner) is SharedObject:
            return self._host.shared.open(*owner.args, **owner.options)
        if type(owner) is OwnActor:
            return self._own_actor
        return _NodeMethods(self._host)

    def _ref(self, parts: RefParts) -> ActorRef:
        name, key, node, options = parts
        ref = self._host.classes.ref_by_name(_learn_class(self._host, name), key, node)
        ref._options = options
        return ref


class _NodeMethods(IndexAccess):
    """The methods of `Node` that `OwnNode` offers too. An operation without an owner names one of them."""

    def __init__(self, host: Host) -> None:
        if host.router.stopped is not None:
            raise NodeStopped(host.router.stopped, certainty=NOT_SENT, node=host.node_id)
        if (turn := running_turn()) is not None:
            check_not_fenced(turn.cell)
        self._host = host

    async def spawn(self, props: Props[Any], name: str | None, restart: Restart, on: Placement | None) -> ActorRef:
        return await self._host.supervision.spawn(props, name, restart, on, None)

    async def supervise(self, cls: type[Any], name: str | None) -> ActorRef:
        set_turn(None)  # As in `Context.supervise`: a durable turn would defer the start until its save.
        return await self._host.supervision.supervise(cls, name)

    async def lookup(self, cls: type[Any] | str, name: str | None, parent: object) -> ActorRef | None:
        if isinstance(cls, str):
            cls = _learn_class(self._host, cls)
        turn = running_turn()
        return await self._host.supervision.lookup(cls, name, parent, by=None if turn is None else turn.cell)

    async def stop(self, ref: object) -> None:
        await self._host.stops.wait()  # This limits how many stops begin in one iteration of the event loop.
        await self._host.supervision.stop(ref)

    async def job_key_owner(self) -> str:
        """Return the prefix of this node's idempotency keys, from which the worker derives the id of a job."""
        return self._host.job_key_owner

    async def carried_values(self) -> str:
        """Return the encoded carried variables, for a message that the worker inserts itself."""
        return current_values(self._host.router.carry)

    def _open(self, what: str, /, *args: Any, **options: Any) -> Any:
        return self._host.shared.open(what, *args, **options)


def _learn_class(host: Host, name: str) -> str:
    """Make a class that is sent by value, such as a notebook's, known to the node, and return its name there.

    The node finds the other classes by itself.
    """
    cls = (find_class(name) or provisional_classes.get(name)) if "@" in name else None
    return name if cls is None else host.classes.of(actor_type(cls)).name


def _open_stream(method: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]) -> AsyncIterator[Any]:
    if not isinstance(getattr(method, "__self__", None), ActorRef):
        return cast("AsyncIterator[Any]", method(*args, **kwargs))
    ref, message = message_parts(method, "stream")
    if ref._actor_type is None:  # The node of a task may lack the class, and then takes each message for an ask.
        message = unknown_stream(ref._type_name, message.name)
    if not message.streams:
        raise TypeError(f"{message.name} has one reply: use own_node().call(ref.{message.name}, …)")
    return ref._caller.stream(ref, message, args, kwargs)


async def _close(items: BatchReader[Any]) -> None:
    # A generator whose reader has just been cancelled may still be running, and then ends by itself.
    with contextlib.suppress(RuntimeError):
        await items.aclose()
