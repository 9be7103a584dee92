"""`Router`: sends the asks, tells and stream requests of a node's refs.

A message follows its route (see `routes`) to a local cell or, packed, to a peer's link. `ask` works out a call's time
limit, chain and trace, and `_ask_local` or `_ask_remote` sends it. `tell` has its common case written out for speed.
"""

from __future__ import annotations

import asyncio
import math
import os
import weakref
from asyncio import _get_running_loop as running_loop
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from functools import partial
from typing import TYPE_CHECKING, Any, TypeVar, cast

from ringcast.clock import boot_time, monotonic
from ringcast.errors import (
    MAYBE_EXECUTED,
    NOT_SENT,
    ActorStopped,
    CallCycle,
    CallError,
    CallTimeout,
    CodecError,
    NodeStopped,
    RingcastError,
)

from ...actors.call_limits import report_limited_call
from ...actors.messages import TIMEOUT_MAX, Message
from ...actors.ref import ActorRef, display
from ...actors.supervision import Fatal
from ...actors.turn import AskingStep, ChainEntry, Turn, new_chain, running_turn
from ..activation.cell import NOT_NOW, SUSPENDED
from ..activation.context.activation_context import open_transaction
from ..activation.messages.envelope import Envelope
from ..activation.placement.ownership import check_not_fenced
from ..codec.exceptions import error_from_wire, error_to_wire, is_control_flow
from ..flow.in_flight import InFlight
from ..links.calls import (
    PLAIN,
    SCALARS,
    HeldCall,
    OutboundMessage,
    OutstandingCall,
    StreamCall,
    YieldingReply,
    unencodable_arguments,
    unencodable_reply,
)
from ..links.outbound import FLUSH_AT
from ..links.route import Route
from ..transport import frames as wire
from ..transport.frames import TELL  # a module global is faster to look up on the hot path
from .deadlines import DeadlineSweeper, no_time
from .local_replies import LocalSink
from .routes import RouteTable
from .streams import StreamReader

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..activation.host_services import HostServices
    from ..activation.interfaces import TransactionPort
    from ..activation.placement.lease import LeaseWatch
    from ..activation.turns.carry import CarriedVariables
    from ..links.link import PeerLink

C = TypeVar("C", bound=OutstandingCall)

LAST_BEFORE_FLUSH = FLUSH_AT - 1
"""The batch size at which one more frame triggers a write."""


class Router:
    """Tracks a node's pending calls, and is the `Caller` to which its refs are bound."""

    def __init__(self, ask_timeout: float, copy_local: bool, in_flight_bytes: int, link_in_flight_bytes: int) -> None:
        """Keep the settings. `prepare` must be called before use."""
        self.ask_timeout = min(ask_timeout, TIMEOUT_MAX)
        self.copy_local = copy_local
        self.link_in_flight_bytes = link_in_flight_bytes
        self._in_flight_bytes = in_flight_bytes
        self.loop: asyncio.AbstractEventLoop
        self.local: Host
        """The activations of a node. A client has none, for each of its routes leads to a link."""

    def prepare(self, host: HostServices, lease_watch: LeaseWatch) -> None:
        """Get ready for one run of a node or client, in the stopped state. Refs stay bound from one run to the next.

        Args:
            host: The services of this run.
            lease_watch: Watches the lease, without which no turn has an effect.
        """
        earlier = self.routes.version if hasattr(self, "routes") else 0
        self.host = host
        self.node_id = node_id = host.node_id
        self.gate, self.lease_watch = lease_watch.gate, lease_watch
        self.carry: CarriedVariables | None = None
        self.tracer = host.tracer
        # Start at a random number, so that a late reply to an earlier run of this node matches no call.
        self.number = self._first_number = int.from_bytes(os.urandom(4)) >> 2
        self.calls: dict[int, OutstandingCall] = {}
        routes = RouteTable(host, self.calls, lease_watch, lambda call: self.deadlines.is_over(call))
        self.routes: RouteTable = routes
        routes.version += earlier  # which outdates the routes that refs have cached
        self.this_thread = routes.this_thread
        self.in_flight = InFlight(self._in_flight_bytes)
        self.sink = routes.sink = LocalSink(self, node_id)
        self.holding: dict[object, weakref.WeakSet[StreamReader]] = {}
        """The open streams that occupy an actor, by the task or turn that reads them and the actor."""
        self.stopped: str | None = f"node {node_id} has not started; use `async with node:`"
        self.deadlines: DeadlineSweeper = DeadlineSweeper(
            node_id, self.calls, self._ask_where, routes.slow, routes.crowded, self.ask_timeout, lease_watch
        )

    def bind(self, loop: asyncio.AbstractEventLoop) -> None:
        """Use the event loop on which the node or client starts."""
        self.loop = self.host.loop = self.routes.loop = self.deadlines.loop = loop

    # ---- the verbs -----------------------------------------------------------------------------

    def ask(
        self,
        ref: ActorRef,
        message: Message,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        stream: StreamReader | None = None,
    ) -> OutstandingCall | tuple[Any]:
        """Send an ask at once, or open a stream; see `Caller.ask`."""
        if (turn := running_turn()) is not None and (shared := turn.cell.shared) is not None and shared.holds_back():
            return cast("OutstandingCall", HeldCall(shared, partial(getattr(ref, message.name), *args, **kwargs)))
        route: Route | None = ref._route
        if route is None or route.version != self.this_thread.version:
            route = self.route_for(ref, message)
        now = monotonic()
        limit = message.options.timeout or self.ask_timeout
        once = trace = span = None
        chain: tuple[ChainEntry, ...] = ()
        if (options := ref._options) is not None:
            limit, once = options.timeout or limit, options.idempotency_key
        if self.tracer is not None and (span := self.tracer.call(message, route.key, route.link)):
            trace = span.field
        try:
            if turn is not None:
                cell: Cell = turn.cell
                if cell.life.reason is not None or type(turn) is not Turn:  # saves a call in the usual case
                    check_not_fenced(cell)
                    chain = turn.envelope.chain if type(turn) is AskingStep else ()
                trace = trace or self.trace_of(turn)
                if options is not None and options.timeout:
                    report_limited_call(route.name, message.name, options.timeout)
                if (options is None or not options.detached) and cell.is_running(turn.number):  # tasks may outlive it
                    chain = (*turn.envelope.chain, (cell.kind.name, cell.key, cell.epoch, turn.number))
                    if stream is None and (left := turn.envelope.deadline - now) < limit:
                        limit = left
                        if limit <= 0:
                            raise no_time(route, message, self.node_id)
            if self.holding:
                self._check_holding(route, message)
            if self.carry is not None:
                trace = self.carry.added_to(trace)
            number = self.number = self.number + 1
            if stream is not None:
                stream.allow(limit, once)
            if (link := route.link) is None:
                envelope = Envelope(message, args, kwargs or None, self.sink, number, now + limit, chain, trace)
                if span is not None:
                    envelope.cause = span.cause
                call = self._ask_local(route, envelope, once, stream, now)
            else:
                frame, buffers = link.pack_call(route, message, number, limit, args, kwargs, chain, trace, once)
                call = self.new_call(
                    OutstandingCall if stream is None else StreamCall, route, message, number, now + limit, stream
                )
                self._ask_remote(call, link, frame, buffers, once, limit, turn is not None, now)
        except BaseException as error:
            if span is not None:
                span.end(error)
            raise
        if span is not None:
            span.end_with_call(call, stream)
        if self.host.instrument is not None and stream is None:
            self.host.instrument.call_sent(ref._type_name, call, now)
        return call

    def _ask_local(
        self, route: Route, envelope: Envelope, once: str | None, stream: StreamReader | None, now: float
    ) -> OutstandingCall | tuple[Any]:
        """Run a call inline if its actor is idle, and so in no call chain. Otherwise queue it."""
        message, args, kwargs = envelope.message, envelope.args, envelope.kwargs
        for arg in (*args, *kwargs.values()) if kwargs else args:
            if type(arg) not in SCALARS:
                envelope.args, envelope.kwargs = self.isolate_arguments(tuple(args), kwargs or {}, route, message)
                break
        host = self.local
        cell = route.kind.cells.get(route.key) or host.activate(route.kind, route.key)
        value = NOT_NOW
        has_time = now < host.inline_until or host.open_window(now)
        # A durable turn also starts after the window: if queued, it would occupy a task until it is saved.
        if message.may_begin and once is None and (has_time or self._saves_inline(envelope, now)):
            value = cell.run_now(envelope, now)
        if value is not NOT_NOW and value is not SUSPENDED and boot_time() < self.gate.until:
            if type(value) not in SCALARS:
                value = self._answer(route, message, value)
            return (value,) if has_time else YieldingReply((value,))
        number = envelope.number
        call = self.new_call(
            OutstandingCall if stream is None else StreamCall, route, message, number, envelope.deadline, stream
        )
        if value is NOT_NOW:
            envelope.item_limit = None if stream is None else stream.limit
            host.admit(cell, envelope, once)
        elif value is not SUSPENDED:
            self.sink.reply(number, value)  # it waits for the lease
        return call

    def _saves_inline(self, envelope: Envelope, now: float) -> bool:
        may_begin = envelope.message.is_transaction and self.loop.is_running()
        return may_begin and not self.local.turn_queue.must_queue(envelope, now)

    def _ask_remote(
        self,
        call: OutstandingCall,
        link: PeerLink,
        frame: bytes,
        buffers: list[memoryview] | None,
        once: str | None,
        limit: float,
        is_nested: bool,
        now: float,
    ) -> None:
        """Send a packed call at once if it is small, its route has credit and its peer was heard. Or queue it."""
        route = call.route
        is_open = route.credit > 0 and now - link.read_at < self.routes.ping_after
        if is_open and not (route.blockers or buffers or is_nested or once) and len(frame) < link.small_bytes:
            route.credit -= 1
            call.outbound = frame
            link.send(call.message, frame)
            return
        call.outbound = outbound = OutboundMessage(call.message, call.number, frame, buffers, None)
        outbound.is_nested, outbound.limit = is_nested, limit
        if not (is_open and route.send_now(outbound)):
            self.routes.send(route, outbound)

    def new_call(
        self, kind: type[C], route: Route, message: Message, number: int, deadline: float, stream: Any = None
    ) -> C:
        """Create and register a pending call. The deadline of a stream is its reader's business."""
        call = self.calls[number] = kind(loop=self.loop)
        call.number = number
        call.deadline = deadline
        call.route = route
        call.message = message
        call.link = route.link
        call.outbound = None
        if stream is not None:
            assert isinstance(call, StreamCall)
            call.stream, call.deadline = weakref.ref(stream), math.inf
        if not self.deadlines.are_watched:
            self.deadlines.watch()
        return call

    def _answer(self, route: Route, message: Message, value: Any) -> Any:
        """Return an isolated copy of an inline reply."""
        try:
            return self.isolate(value)
        except CodecError as error:
            raise unencodable_reply(route.name, message.name, self.node_id, error) from error

    def tell(
        self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Awaitable[None] | None:
        """Send a tell; see `Caller.tell`. The common case is written out, for speed."""
        route: Route | None = ref._route
        if route is None or route.version != self.this_thread.version:
            route = self.route_for(ref, message)
        if kwargs or ref._options is not None or running_turn() is not None or self.carry is not None:
            return self._tell(ref, route, message, args, kwargs)
        if self.tracer is not None and self.tracer.context():
            return self._tell(ref, route, message, args, kwargs)
        link = route.link
        if link is None:
            if len(args) > 1 or (args and type(args[0]) not in SCALARS):
                args = self._isolated(args, route, message)
            cell = route.kind.cells.get(route.key)
            if cell is None and (cell := self._activated(route, message)) is None:
                return None
            accepted = self.local.admit(cell, Envelope(message, args))
            return (
                None
                if accepted is None
                else self.deadlines.wait_until_accepted(accepted, route, message, self.ask_timeout)
            )
        pack = link.pack
        if len(args) == 1 and type(arg := args[0]) in PLAIN:  # the most common case: avoids a loop and a list resize
            told = [TELL, message.number, route.key, self.routes.view_number, arg]
        else:
            for arg in args:
                if type(arg) not in PLAIN:
                    if type(arg) is not list:
                        return self._tell(ref, route, message, args, kwargs)
                    pack = link.pack_lists
            told = [TELL, message.number, route.key, self.routes.view_number, *args]
        try:
            frame = pack(told)
        except CodecError:
            raise unencodable_arguments(self.host.codec, route, message, args, kwargs) from None
        if route.credit > 0 and not route.blockers and len(frame) < link.small_bytes:
            route.credit -= 1
            out = link._out
            if link._gathers and len(out) < LAST_BEFORE_FLUSH and message.number in link._defined:
                out.append(frame)  # `LinkWriter.send` for an open batch, written out
            else:
                link.send(message, frame)
            connection = link.connection
            return link.drained() if connection is not None and connection.is_paused else None  # `PeerLink.is_full`
        outbound = OutboundMessage(message, 0, frame, None, self.loop.create_future())
        return self._sent(route, outbound, self.ask_timeout)

    def _tell(
        self,
        ref: ActorRef,
        route: Route,
        message: Message,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        saved: Turn | None = None,
    ) -> Awaitable[None] | None:
        """Send a tell: the general path behind `tell`.

        `saved` is the committed turn that deferred the tell, if any. That turn's deadline no longer applies.
        """
        if ref._options is not None and ref._options.idempotency_key is not None:
            raise TypeError(
                f"{message.name}: a told message takes no idempotency key, it has no reply to remember: ask, or submit"
            )
        if saved is None and (transaction := open_transaction()) is not None:
            args, kwargs = self.isolate_arguments(args, kwargs, route, message)
            if self.carry is not None:
                self.carry.added_to(None)  # raises now, if the values cannot travel
            self._defer(transaction, partial(self._tell_kept, transaction.turn, ref, message, args, kwargs))
            return None
        if self.tracer is None or not (span := self.tracer.call(message, route.key, route.link, True)):
            return self._send_tell(ref, route, Envelope(message, args, kwargs or None), saved)
        try:
            envelope = Envelope(message, args, kwargs or None, trace=span.field, cause=span.cause)
            return span.end_when_taken(self._send_tell(ref, route, envelope, saved))
        except BaseException as error:
            span.end(error)
            raise

    def _send_tell(self, ref: ActorRef, route: Route, envelope: Envelope, saved: Turn | None) -> Awaitable[None] | None:
        """Give a tell its time limit and its trace, and queue it here or send it to a peer."""
        message, args, kwargs, options = envelope.message, envelope.args, envelope.kwargs, ref._options
        turn = saved if saved is not None else running_turn()
        now = monotonic()
        own = options.timeout if options is not None else None
        limit = own or self.ask_timeout
        if turn is not None:
            check_not_fenced(turn.cell)
            if own:
                report_limited_call(route.name, message.name, own)
            envelope.trace = envelope.trace or self.trace_of(turn)
            if saved is None and not (options and options.detached) and turn.cell.is_running(turn.number):
                limit = max(min(limit, turn.envelope.deadline - now), 0.0)
        if self.carry is not None:
            envelope.trace = self.carry.added_to(envelope.trace)
        link = route.link
        if link is None:
            if kwargs or not SCALARS.issuperset(map(type, args)):
                envelope.args, envelope.kwargs = self.isolate_arguments(tuple(args), kwargs or {}, route, message)
            if own is not None:
                envelope.deadline = now + own
            cell = route.kind.cells.get(route.key)
            if cell is None and (cell := self._activated(route, message)) is None:
                return None
            accepted = self.local.admit(cell, envelope)
            return None if accepted is None else self.deadlines.wait_until_accepted(accepted, route, message, limit)
        frame, buffers = link.pack_call(route, message, 0, own, args, kwargs, (), envelope.trace, None)
        outbound = OutboundMessage(message, 0, frame, buffers, None)
        if route.tell_load is None and route.send_now(outbound):
            return None
        outbound.taken = self.loop.create_future()
        outbound.is_nested = turn is not None
        return self._sent(route, outbound, limit)

    def _defer(self, transaction: TransactionPort, send: Callable[[], None]) -> None:
        """Send a tell once its turn has been saved, with the carried variables and the span that are current now."""
        transaction.defer(send if self.carry is None and self.tracer is None else partial(copy_context().run, send))

    def _tell_kept(
        self, turn: Turn, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        """Send a tell that was deferred until its turn committed. A refusal becomes a dead letter."""

        def refused(error: BaseException) -> None:
            self.host.dead.record(message, ref._key, error)

        async def taken(waiting: Awaitable[None]) -> None:
            try:
                await waiting
            except RingcastError as error:
                refused(error)

        try:
            waiting = self._tell(ref, self.route_for(ref, message), message, args, kwargs, turn)
        except RingcastError as error:
            refused(error)
            return
        if waiting is not None:
            self.host.background(taken(waiting))

    def _sent(self, route: Route, outbound: OutboundMessage, limit: float) -> Awaitable[None] | None:
        """Send or queue a packed tell. Return an awaitable if the sender has to wait for credit."""
        taken = outbound.taken
        assert taken is not None
        if route.tell_load is not None:
            self.routes.admit_teller(route, outbound, limit)
        self.routes.send(route, outbound)
        if not taken.done():
            return self.deadlines.wait_until_accepted(taken, route, outbound.message, limit)
        taken.result()  # raises if the tell was refused
        return None

    def stream(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> StreamReader:
        """Return the iterator of a streamed reply; see `Caller.stream`."""
        return StreamReader(self, ref, message, args, kwargs)

    def open_stream(
        self, stream: StreamReader, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> int:
        """Send a stream request and return its call number."""
        self.route_for(ref, message)  # also refuses a reader on another event loop
        call = self.ask(ref, message, args, kwargs, stream)
        assert isinstance(call, OutstandingCall), "a stream never runs inline"
        if not message.is_side:
            holder = self._holder(), stream.held
            stream.holder = holder
            self.holding.setdefault(holder, weakref.WeakSet()).add(stream)
        return call.number

    def stream_closed(self, stream: StreamReader) -> None:
        """Remove a closed stream from its holder's open streams."""
        holder, stream.holder = stream.holder, None
        held = self.holding.get(holder)
        if held is not None:
            held.discard(stream)
            self._release(holder)

    def _release(self, holder: object) -> None:
        """Forget an entry of `holding` that has no open streams left."""
        if not self.holding.get(holder, True):
            del self.holding[holder]

    def _holder(self) -> object:
        turn = running_turn()
        return asyncio.current_task() if turn is None else (turn.cell, turn.number)

    def _check_holding(self, route: Route, message: Message) -> None:
        if new_chain.get():
            return
        # The sets are weak, so a stream whose `async for` loop was just left is already gone.
        if self.holding.get((self._holder(), (route.kind.name, route.key))):
            raise CallCycle(
                f"{route.name}.{message.name} was called while a stream of {route.name} is open here, which holds "
                f"its turn: close the stream first, or mark the streaming handler @handler(read_only=True)",
                certainty=NOT_SENT,
                actor=route.name,
                method=message.name,
                node=self.node_id,
            )

    def pull(self, number: int, count: int) -> None:
        """Allow a stream's producer to send `count` more items."""
        call = self.calls.get(number)
        if call is None:
            return
        source: PeerLink | None = getattr(call, "source", call.link)
        if source is None:
            self.local.pull(self.sink, number, count)
        else:
            source.send_frame([wire.PULL, number, count])

    def silent_stream(self, ref: ActorRef, message: Message, limit: float) -> CallTimeout:
        """Return the error for a stream that yielded nothing within its timeout."""
        name = display(ref._type_name, ref._key)
        return CallTimeout(
            f"{name}.{message.name} yielded nothing for {limit:.1f} s; give it more with using(ref, timeout=…), or "
            f"let it be quiet for any time with @handler(timeout=math.inf)",
            certainty=MAYBE_EXECUTED,
            actor=name,
            method=message.name,
        )

    def abandon(self, number: int) -> None:
        """Cancel a call whose caller has stopped waiting."""
        call = self.calls.pop(number, None)
        if call is None:
            return
        if not call.done():
            call.cancel()
        if not call.is_waiting:
            self._cancel(call, number, expired=False)

    def revoke(self, number: int) -> None:
        """Like `abandon`, but a queued request for a workflow leaves its mailbox too, as at the end of its time."""
        call = self.calls.pop(number, None)
        if call is None:
            return
        if not call.done():
            call.cancel()
        if not call.is_waiting:
            self._cancel(call, number, expired=True)
            self._cancel(call, number, expired=False)  # the first only asks about a call that has begun

    def abandon_later(self, number: int, holder: object) -> None:
        """Schedule a stream to be closed. Safe to call from a finalizer on any thread."""
        if not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self._release, holder)
            self.loop.call_soon_threadsafe(self.abandon, number)

    def _cancel(self, call: OutstandingCall, number: int, *, expired: bool) -> bool:
        """Cancel a call at its owner, which reports where an `expired` one was.

        Return False if a local call is not found.
        """
        route = call.route
        if call.link is None:
            return self.local.cancel(route.kind, route.key, self.sink, number, expired)
        for _ in range(call.repeats + 1 if call.link.is_up else 0):  # each attempt may be waiting in the mailbox
            call.link.send_cancel(call.message, number, route.key, expired)
        return True

    def _ask_where(self, call: OutstandingCall) -> bool:
        return self._cancel(call, call.number, expired=True)

    def route_for(self, ref: ActorRef, message: Message) -> Route:
        """Return a ref's route, resolved to the actor's current owner.

        Raises:
            NodeStopped: If this node is not running.
            RuntimeError: If the caller is not on the node's event loop.
            Unreachable: If no member hosts the actor; certainty NOT_SENT.
        """
        try:
            route = self._resolve(ref, message)
        except Exception as error:
            if ref._options is not None and ref._options.timeout:
                report_limited_call(display(ref._type_name, ref._key), message.name, ref._options.timeout)
            if self.tracer is not None and (span := self.tracer.call(message, ref._key, None)) is not None:
                span.end(error)
            raise
        ref._route = route
        self.this_thread.version = self.routes.version
        return route

    def _resolve(self, ref: ActorRef, message: Message) -> Route:
        if self.stopped is not None:
            raise NodeStopped(self.stopped, certainty=NOT_SENT, method=message.name, node=self.node_id)
        if running_loop() is not self.loop:
            self.require_loop(f"{display(ref._type_name, ref._key)}.{message.name}")
        try:
            return self.routes.route_to(ref._type_name, ref._key, ref._node)
        except CallError as error:
            error.method = message.name
            self.host.kinds.named(ref._type_name).count_error(error)
            raise

    def require_loop(self, what: str) -> None:
        """Raise `RuntimeError` unless the caller runs on this router's event loop."""
        if running_loop() is not self.loop:
            raise RuntimeError(
                f"{what} was called in another event loop than the one of node {self.node_id}. In a route, "
                f"make it `async def`. From a thread, use ringcast.connect(), or asyncio.run_coroutine_threadsafe("
                f"ref.method(…), loop).result() with the asyncio.get_running_loop() of the code that starts the node"
            )

    # ---- local delivery ----------------------------------------------------------------------

    def _isolated(self, args: tuple[Any, ...], route: Route, message: Message) -> tuple[Any, ...]:
        """Return positional arguments that are safe to share with another actor, copied unless all are scalars."""
        if len(args) > 1 and SCALARS.issuperset(map(type, args)):
            return args
        return self.isolate_arguments(args, {}, route, message)[0]

    def isolate(self, value: Any) -> Any:
        """Return a copy that shares no mutable state, as a remote call would, unless `copy_local` is off."""
        return self.host.codec.copy(value) if self.copy_local else value

    def isolate_arguments(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], route: Route, message: Message
    ) -> tuple[tuple[Any, ...], dict[str, Any]]:
        """Return copies of a call's arguments.

        Raises:
            CodecError: If an argument cannot be encoded. A remote call would fail in the same way.
        """
        try:
            return self.isolate(args), self.isolate(kwargs) if kwargs else kwargs
        except CodecError:
            raise unencodable_arguments(self.host.codec, route, message, args, kwargs) from None

    def _activated(self, route: Route, message: Message) -> Cell | None:
        """Activate the target of a tell. If the actor has stopped, record a dead letter and return None."""
        try:
            return self.local.activate(route.kind, route.key)
        except ActorStopped as error:
            self.host.dead.record(message, route.key, error)
            return None

    def localize(self, error: BaseException) -> BaseException:
        """Return a handler's error in the form in which a remote caller would receive it."""
        if (error.__traceback__ is None or not self.copy_local) and not is_control_flow(error):
            if isinstance(error, Fatal):  # by this a workflow's step tells another actor's `Fatal` from its own
                vars(error).setdefault("remote_traceback", "")
            return error
        codec = self.host.codec
        return error_from_wire(error_to_wire(error, self.node_id, codec), codec)

    # ---- trace ids, watches, counters and shutdown ----------------------------------------------

    def trace_of(self, turn: Turn) -> str:
        """Return the trace id of a turn's call chain, for logs. Baggage and carried variables follow after a space."""
        trace: str = turn.envelope.trace or ""
        if self.tracer is not None:  # a call that has a span sends that span's context instead
            trace = self.tracer.chain_name(trace)
        return trace if trace[:1].strip() else f"{self.node_id[:6]}-{turn.cell.epoch:x}.{turn.number:x}{trace}"

    async def watch(self, ref: ActorRef, notice: Callable[[str], None]) -> Callable[[], None]:
        """See `Caller.watch`."""
        if self.stopped is None:
            self.require_loop("watching")
        return await self.local.lifecycle.watch(ref, notice)

    def stats(self) -> dict[str, int | float]:
        """Return the router's counters by name."""
        return {
            "calls": self.number - self._first_number,
            "calls_pending": len(self.calls),
            "calls_refused": self.routes.refused,
            "routes": len(self.routes),
            "in_flight_bytes": self.in_flight.bytes,
            "peers_held": self.in_flight.held,
        }

    def stop(self, why: str) -> None:
        """Refuse new calls and fail the pending ones."""
        self.stopped = why
        self.deadlines.stop()
        self.in_flight.stop()
        self.routes.stop(why)
        for call in self.calls.values():
            call.fail(NodeStopped(why, certainty=MAYBE_EXECUTED, actor=call.route.name, method=call.message.name))
        self.calls.clear()
