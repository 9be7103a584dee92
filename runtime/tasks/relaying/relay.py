"""`Relay`: the `Dispatcher` of a client or a limited node, which asks a member to submit each task; see `exposed`."""

import asyncio
import itertools
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, NoReturn

from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, NodeStopped, NotAllowed, Unreachable

from ....actors.messages import TIMEOUT_MAX
from ....actors.ref import CallOptions, UnknownRef, unknown_messages
from ....discovery.window import release_of
from ...activation.turns.carry import MARK, CarriedVariables, current_values
from ...transport import rpc
from ...workers.callables import name_of, unwrapped
from ...workers.payloads import PAYLOAD_BYTES
from ..dispatch.dispatcher import Argument, Packing, UnfinishedMap
from ..options import checked_options, declaration_of
from ..scheduling.records import Group, OutcomeReceiver, Routine, Span, TaskOptions
from .exposed import TASK_KEY, not_exposed

if TYPE_CHECKING:
    from ...activation.host_services import HostServices
    from ...codec.codec import Codec
    from ...routing.node_calls import NodeCalls
    from ...routing.router import Router

Send = Callable[[str, list[Any], dict[str, Any]], Awaitable[Any]]
"""Runs the task of that name with these arguments, and returns its result."""

IN_FLIGHT_MAX = 256
"""The most tasks that are sent at once. A client does not know the cluster's slots."""


class PlainPacking:
    """The `Packing` of a relay. A routine's function is only the arguments that a `partial` has bound."""

    def __init__(self, codec: Codec, carry: CarriedVariables | None) -> None:
        """Use a codec without pickle that nothing else uses."""
        self._carry = carry
        self._codec = codec
        self._lock = threading.Lock()

    def call(
        self, fn: Any, args: tuple[Any, ...], kwargs: dict[str, Any], options: TaskOptions, receiver: OutcomeReceiver
    ) -> Span:
        routine = self.routine(fn, options)
        routine.is_map = False
        payload = self.argument([list(args), kwargs])[0]
        return Span(routine, receiver, 0, [payload])

    def routine(self, fn: Any, options: TaskOptions) -> Routine:
        declaration = declaration_of(fn)
        if options != checked_options(declaration.given if declaration else {}):
            raise NotAllowed(f"clients and limited nodes cannot set the options of {name_of(fn)}: give them to @task")
        _, bound_args, bound_kwargs = unwrapped(fn)
        payload = self.argument((bound_args, bound_kwargs))[0]
        values = {} if self._carry is None else self._carry.values()
        carried = self.argument(values)[0] if values else b""
        return Routine(name_of(fn), options, is_map=True, function=payload, carried=carried)

    def argument(self, value: object, classes: object = None) -> Argument:
        """Pack a value."""
        with self._lock:
            packed = self._codec.pack(value)
        return packed, PAYLOAD_BYTES + len(packed), (), None

    def load(self, outcome: Any) -> Any:
        """Unpack a value."""
        with self._lock:
            return self._codec.unpack(outcome)

    def put(self, value: object) -> NoReturn:
        """Refuse."""
        raise NotAllowed("clients and limited nodes cannot keep values: pass the value as an argument")


class Relay:
    """Sends tasks one by one."""

    slots = IN_FLIGHT_MAX
    most_slots = IN_FLIGHT_MAX

    def __init__(
        self, host: HostServices, codec: Codec, send: Send, task_bytes: int, carry: CarriedVariables | None
    ) -> None:
        """Run on the loop of `host`, and pack with a `codec` of its own. `send` runs under the submitter's `carry`."""
        self._carry = carry
        self.loop = host.loop
        self.task_bytes = task_bytes
        self.packing: Packing = PlainPacking(codec, carry)
        self.listeners: dict[Callable[[], None], None] = {}
        self.maps: set[UnfinishedMap] = set()
        self.stopped: str | None = None
        self._host = host
        self._send = send
        self._queue: deque[Span] = deque()
        self._in_flight: dict[asyncio.Task[None], Span] = {}

    @property
    def waiting(self) -> int:
        """The number of tasks that wait to be sent."""
        return len(self._queue)

    def width(self, routine: Routine) -> int:
        """Return a width at which a map keeps about `IN_FLIGHT_MAX` items submitted."""
        return IN_FLIGHT_MAX // 3

    def add(self, span: Span) -> None:
        """Queue tasks."""
        for index in range(len(span.payloads)):
            span.part(index, index + 1).enter(self._queue)
        self._advance()

    def cancel(self, receiver: OutcomeReceiver) -> None:
        receiver.is_cancelled = True
        for sending, span in self._in_flight.items():
            if span.receiver is receiver:
                sending.cancel()

    def disband(self, group: Group) -> None:
        """Do nothing: `PlainPacking` has refused all tasks of the group."""

    def stop(self, why: str) -> None:
        """Fail all tasks."""
        self.stopped = why
        for sending, span in self._in_flight.items():
            if sending.cancel():
                span.fail(NodeStopped(why, certainty=MAYBE_EXECUTED, method=span.routine.name))
        self._advance()
        for listener in list(self.listeners):
            listener()

    def _advance(self, finished: asyncio.Task[None] | None = None) -> None:
        """Send as many waiting tasks as there is room for. After `stop`, fail them instead."""
        if finished is not None:
            del self._in_flight[finished]
        while self._queue and (self.stopped or len(self._in_flight) < IN_FLIGHT_MAX):
            span = self._queue.popleft()
            if self.stopped is not None:
                span.fail(NodeStopped(self.stopped, certainty=NOT_SENT, method=span.routine.name))
            elif span.receiver.begin():
                sending = self._host.background(self._run(span))
                self._in_flight[sending] = span
                sending.add_done_callback(self._advance)

    def _arguments_of(self, span: Span) -> tuple[list[Any], dict[str, Any]]:
        """Return the arguments of a single task, including those that a `partial` has bound."""
        routine = span.routine
        (payload,) = span.payloads
        value = self.packing.load(payload) if type(payload) is bytes else payload
        kwargs: dict[str, Any] = {}
        if routine.is_map:
            args = value if routine.spreads else [value]
        else:
            args, kwargs = value
        bound_args, bound_kwargs = self.packing.load(routine.function)
        return [*bound_args, *args], bound_kwargs | kwargs

    async def _run(self, span: Span) -> None:
        routine = span.routine
        try:
            args, kwargs = self._arguments_of(span)
            if routine.carried and self._carry is not None:
                self._carry.set_values(self.packing.load(routine.carried))
            returned = await self._send(routine.name, args, kwargs)
            result, size, _, _ = self.packing.argument(returned, {})
        except Exception as error:
            span.failures += 1
            # For all other failures, the member has already decided whether to retry.
            is_connection_lost = type(error) is Unreachable and not hasattr(error, "remote_traceback")
            if is_connection_lost and span.failures <= routine.options.retries:
                span.enter(self._queue, is_first=True)
            else:
                span.fail(error)
        else:
            span.receiver.deliver(span.index, [result], size)


def through_gateway(router: Router) -> Send:
    """Return how a client sends a task: as a call, without a time limit, to the node to which it is connected."""

    async def send(name: str, args: list[Any], kwargs: dict[str, Any]) -> Any:
        module, _, function = name.partition(":")
        ref = UnknownRef(router, module, TASK_KEY, None, CallOptions(timeout=TIMEOUT_MAX))
        call = router.ask(ref, unknown_messages(module, function), tuple(args), kwargs)
        assert not isinstance(call, tuple), "a client answers no call itself"
        try:
            return await call
        finally:
            router.abandon(call.number)

    return send


def through_members(host: HostServices, calls: NodeCalls, codec: Codec, carry: CarriedVariables | None) -> Send:
    """Return how a limited node sends a task: to the most senior member that exposes the function."""
    numbers = itertools.count()

    async def send(name: str, args: list[Any], kwargs: dict[str, Any]) -> Any:
        sealed = codec.pack([args, kwargs])
        carried = current_values(carry).removeprefix(MARK)
        number = next(numbers)
        members = [
            member for member in host.members.values() if rpc.RUN_TASK.is_offered_by(member) and not member.leaving
        ]
        trusted = [member for member in members if member.has_secret]
        for member in trusted or members:
            request = rpc.RUN_TASK(number, name, sealed, carried)
            if release_of(member) == 12:  # It takes no carried values. Until 0.14.
                request = rpc.RpcRequest[bytes | None](request.method, request.args[:-1])
            try:
                result = await calls.call(member.id, request, seconds=TIMEOUT_MAX)
            except asyncio.CancelledError:
                calls.post(member.id, rpc.CANCEL_TASK(number))
                raise
            if result is not None:
                return codec.unpack(result)
        raise not_exposed(name, "any member")

    return send
