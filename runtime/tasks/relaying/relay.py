"""`Relay`: the `Dispatcher` of a client or a limited node, which asks a member to submit each task; see `exposed`."""

from __future__ import annotations

import asyncio
import itertools
import threading
from collections import deque
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, NoReturn

from ringcast.actors.messages import TIMEOUT_MAX
from ringcast.actors.ref import CallOptions, UnknownRef, unknown_messages
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, NodeStopped, NotAllowed, Unreachable

from ...transport import rpc
from ..dispatch.dispatcher import Argument, Packing
from ..options import checked_options, declaration_of, name_of, unwrapped
from ..scheduling.jobs import PAYLOAD_BYTES, Group, Job, OutcomeSink, Span, TaskOptions
from .exposed import TASK_KEY, not_exposed

if TYPE_CHECKING:
    from ...activation.host_services import HostServices
    from ...codec.codec import Codec
    from ...routing.node_calls import NodeCalls
    from ...routing.router import Router
    from ..dispatch.mapping import MapRun

Send = Callable[[str, list[Any], dict[str, Any]], Awaitable[Any]]
"""Runs the task of that name with these arguments, and returns its result."""

AT_ONCE = 256
"""The most tasks that are sent at once. A client does not know the cluster's slots."""


class PlainPacking:
    """The `Packing` of a relay. A job's function is only the arguments that a `partial` has bound."""

    def __init__(self, codec: Codec) -> None:
        """Use a codec without pickle that nothing else uses."""
        self._codec = codec
        self._lock = threading.Lock()

    def call(
        self, fn: Any, args: tuple[Any, ...], kwargs: dict[str, Any], options: TaskOptions, sink: OutcomeSink
    ) -> Span:
        """Pack one `submit`."""
        job = self.job(fn, options)
        job.is_map = False
        return Span(job, sink, 0, [self.argument([list(args), kwargs])[0]])

    def job(self, fn: Any, options: TaskOptions) -> Job:
        """Pack the function of a `map`."""
        declaration = declaration_of(fn)
        if options != checked_options(declaration.given if declaration else {}):
            raise NotAllowed(f"clients and limited nodes cannot set the options of {name_of(fn)}: give them to @task")
        return Job(name_of(fn), options, is_map=True, function=self.argument(unwrapped(fn)[1:])[0])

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

    slots = most_slots = AT_ONCE

    def __init__(self, host: HostServices, codec: Codec, send: Send, task_bytes: int) -> None:
        """Run on the loop of `host`, and pack with a `codec` of its own."""
        self.loop = host.loop
        self.task_bytes = task_bytes
        self.packing: Packing = PlainPacking(codec)
        self.listeners: dict[Callable[[], None], None] = {}
        self.maps: set[MapRun] = set()
        self.stopped: str | None = None
        self._host = host
        self._send = send
        self._queue: deque[Span] = deque()
        self._sent: dict[asyncio.Task[None], Span] = {}

    @property
    def waiting(self) -> int:
        """The number of tasks that wait to be sent."""
        return len(self._queue)

    def width(self, job: Job) -> int:
        """Return a width at which a map keeps about `AT_ONCE` items submitted."""
        return AT_ONCE // 3

    def add(self, span: Span) -> None:
        """Queue tasks."""
        self._queue += (span.part(index, index + 1) for index in range(len(span.payloads)))
        self._advance()

    def cancel(self, sink: OutcomeSink) -> None:
        """Cancel the tasks of a sink."""
        sink.is_cancelled = True
        for sending, span in self._sent.items():
            if span.sink is sink:
                sending.cancel()

    def disband(self, group: Group) -> None:
        """Do nothing: `PlainPacking` has refused all tasks of the group."""

    def stop(self, why: str) -> None:
        """Fail all tasks."""
        self.stopped = why
        for sending, span in self._sent.items():
            if sending.cancel():
                span.fail(NodeStopped(why, certainty=MAYBE_EXECUTED, method=span.job.name))
        self._advance()
        for listener in list(self.listeners):
            listener()

    def _advance(self, finished: asyncio.Task[None] | None = None) -> None:
        if finished is not None:
            del self._sent[finished]
        while self._queue and (self.stopped or len(self._sent) < AT_ONCE):
            span = self._queue.popleft()
            if self.stopped is not None:
                span.fail(NodeStopped(self.stopped, certainty=NOT_SENT, method=span.job.name))
            elif span.sink.begin():
                sending = self._host.background(self._run(span))
                self._sent[sending] = span
                sending.add_done_callback(self._advance)

    async def _run(self, span: Span) -> None:
        job, (payload,), load = span.job, span.payloads, self.packing.load
        try:
            value = load(payload) if type(payload) is bytes else payload
            args, kwargs = (value if job.spreads else [value], dict[str, Any]()) if job.is_map else value
            bound, keywords = load(job.function)
            returned = await self._send(job.name, [*bound, *args], keywords | kwargs)
            result, size, _, _ = self.packing.argument(returned, {})
        except Exception as error:
            span.failures += 1
            is_connection_lost = type(error) is Unreachable and not hasattr(error, "remote_traceback")
            if is_connection_lost and span.failures <= job.options.retries:
                self._queue.appendleft(span)
            else:
                span.fail(error)
        else:
            span.sink.deliver(span.index, [result], size)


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


def through_members(host: HostServices, calls: NodeCalls, codec: Codec) -> Send:
    """Return how a limited node sends a task: to the most senior member that exposes the function."""
    numbers = itertools.count()

    async def send(name: str, args: list[Any], kwargs: dict[str, Any]) -> Any:
        sealed = codec.pack([args, kwargs])
        number = next(numbers)
        members = [one for one in host.classes.members.values() if rpc.RUN_TASK.is_offered_by(one) and not one.leaving]
        for member in [member for member in members if member.has_secret] or members:
            try:
                result = await calls.call(member.id, rpc.RUN_TASK(number, name, sealed), seconds=TIMEOUT_MAX)
            except asyncio.CancelledError:
                calls.post(member.id, rpc.CANCEL_TASK(number))
                raise
            if result is not None:
                return codec.unpack(result)
        raise not_exposed(name, "any member")

    return send
