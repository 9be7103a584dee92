"""`Router`: sends the asks, tells and stream requests of a node's refs.

A message follows its route (see `routes`) to a local cell or, packed, to a peer's link. `ask` and `tell` have the
common case written out for speed. `_ask` and `_tell` handle call options, calls from a running turn and large
arguments.
"""

from __future__ import annotations

import asyncio
import math
import os
import weakref
from asyncio import _get_running_loop as running_loop
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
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

from ...actors.messages import TIMEOUT_MAX, Message
from ...actors.ref import ActorRef, display
from ...actors.turn import CHAIN, DEADLINE, TRACE, ChainEntry, Turn, new_chain, running_turn
from ..activation.cell import NOT_NOW, SUSPENDED
from ..activation.context import open_transaction
from ..activation.envelope import Envelope
from ..activation.ownership import check_not_fenced
from ..activation.streams import StreamDeadline
from ..codec.exceptions import error_from_wire, error_to_wire, is_control_flow
from ..flow.in_flight import InFlight
from ..links.calls import PLAIN, SCALARS, Answered, Call, Parcel, StreamCall, unencodable
from ..links.outbound import FLUSH_AT
from ..links.route import Route
from ..transport import frames as wire
from ..transport.frames import PIECE_BYTES, REQUEST, TELL  # module globals are faster to look up on the hot path
from .deadlines import Deadlines, no_time
from .local_replies import LocalSink
from .routes import Routes
from .streams import StreamReader

if TYPE_CHECKING:
    from ...discovery.lease_gate import Gate
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..activation.interfaces import Transaction
    from ..activation.lease import LeaseWatch


_FOREVER = math.inf

LAST_BEFORE_FLUSH = FLUSH_AT - 1
"""The batch size at which one more frame triggers a write."""


def _ttl(seconds: float) -> int:
    """Convert a timeout to its wire form: whole milliseconds, at least one."""
    return int(seconds * 1000) or 1


class Router:
    """Tracks a node's pending calls, and is the `Caller` to which its refs are bound."""

    is_tracing = False

    # No instance dict: with one, every method call is slower once `Meter` has swapped the class.
    __slots__ = (
        "__weakref__",
        "_first_number",
        "ask_timeout",
        "calls",
        "copy_local",
        "deadlines",
        "gate",
        "holding",
        "host",
        "in_flight",
        "lease_watch",
        "link_in_flight_bytes",
        "loop",
        "node_id",
        "number",
        "routes",
        "sink",
        "stopped",
        "this_thread",
    )

    def __init__(
        self,
        node_id: str,
        ask_timeout: float,
        copy_local: bool,
        in_flight_bytes: int,
        link_in_flight_bytes: int,
        gate: Gate,
        lease_watch: LeaseWatch,
    ) -> None:
        """Create a stopped router. `host` and `loop` must be set before the first call."""
        self.node_id = node_id
        self.gate = gate
        self.lease_watch = lease_watch
        self.loop: asyncio.AbstractEventLoop
        self.ask_timeout = ask_timeout = min(ask_timeout, TIMEOUT_MAX)
        self.copy_local = copy_local
        self.host: Host
        # Start at a random number, so that a late reply to an earlier run of this node matches no call.
        self.number = self._first_number = int.from_bytes(os.urandom(4)) >> 2
        self.calls: dict[int, Call] = {}
        self.routes = Routes(node_id, self.calls, lease_watch)
        self.this_thread = self.routes.this_thread
        self.in_flight = InFlight(in_flight_bytes)
        self.link_in_flight_bytes = link_in_flight_bytes
        self.sink = self.routes.sink = LocalSink(self, node_id)
        self.holding: dict[object, weakref.WeakSet[StreamReader]] = {}
        """The open streams that occupy an actor, by the task or turn that reads them and the actor."""
        self.stopped: str | None = f"node {node_id} has not started; use `async with node:`"
        self.deadlines = Deadlines(
            node_id, self.calls, self._ask_where, self.routes.slow, self.routes.crowded, ask_timeout
        )

    # ---- the verbs -----------------------------------------------------------------------------

    def ask(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Call | tuple[Any]:
        """Send an ask at once; see `Caller.ask`. The common case is written out, for speed."""
        route: Route | None = ref._route
        if route is None or route.version != self.this_thread.version:
            route = self.aim(ref, message)
        if kwargs or ref._options is not None or running_turn() is not None or self.holding:
            return self._ask(ref, route, message, args, kwargs, None)
        number = self.number = self.number + 1
        now = monotonic()
        link = route.link
        if link is None:
            for arg in args:
                if type(arg) not in SCALARS:
                    args, _ = self.isolate_arguments(args, {}, route, message)
                    break
            host = self.host
            cell = route.kind.cells.get(route.key) or host.activate(route.kind, route.key)
            may_begin = cell.task is None and message.may_begin and (now < host.inline_until or host.open_window(now))
            # Moving values takes less time than queueing, so after the window only the caller has to yield.
            if message.only_moves and (
                may_begin or (cell.task is None and message.may_begin and self.loop.is_running())
            ):
                value = cell.move_now(message, args, now)
                if value is not NOT_NOW:
                    if monotonic() >= self.gate.until_monotonic:
                        return self._answered_late(route, message, number, now + self.ask_timeout, value)
                    if type(value) not in SCALARS:
                        value = self._answer(route, message, value)
                    return (value,) if may_begin else Answered((value,))
            deadline = now + (message.options.timeout or self.ask_timeout)
            envelope: Envelope = (message, args, None, self.sink, number, deadline, (), None)
            value = NOT_NOW
            # A durable turn also starts after the window: if queued, it would occupy a task until it is saved.
            if may_begin or (
                not message.is_plain and cell.task is None and message.may_begin and self.loop.is_running()
            ):
                try:
                    value = cell.run_now(envelope, now)
                except KeyboardInterrupt:
                    raise
                except BaseException as error:
                    return self._failed(route, error)
                if value is not NOT_NOW and value is not SUSPENDED:
                    if monotonic() >= self.gate.until_monotonic:
                        return self._answered_late(route, message, number, deadline, value)
                    if type(value) not in SCALARS:
                        value = self._answer(route, message, value)
                    return (value,) if may_begin else Answered((value,))
            call = self.calls[number] = Call(loop=self.loop)
            call.number = number
            call.deadline = deadline
            call.route = route
            call.message = message
            call.link = call.parcel = None
            if value is NOT_NOW:
                cell.accept_local(envelope)
        else:
            limit = message.options.timeout or self.ask_timeout
            ttl = int(limit * 1000.0) or 1  # `_ttl`, written out
            pack = link.pack
            if len(args) == 1 and type(args[0]) in PLAIN:  # the most common case: avoids a loop and a list resize
                asked = [REQUEST, number, message.number, route.key, ttl, self.routes.view_number, args[0]]
            else:
                for arg in args:
                    if type(arg) not in PLAIN:
                        if type(arg) is not list:
                            return self._ask(ref, route, message, args, kwargs, None)
                        pack = link.pack_lists
                asked = [REQUEST, number, message.number, route.key, ttl, self.routes.view_number, *args]
            try:
                frame = pack(asked)
            except CodecError:
                raise self._cannot_travel(args, kwargs, route, message) from None
            call = self.calls[number] = Call(loop=self.loop)
            call.number = number
            call.deadline = now + limit
            call.route = route
            call.message = message
            call.link = link
            call.parcel = frame
            if route.credit > 0 and not route.held and len(frame) < PIECE_BYTES:
                route.credit -= 1
                link.send(message, frame)
            else:
                call.parcel = parcel = Parcel(message, number, frame, None, None)
                self.routes.send(route, parcel)
        if not self.deadlines.are_watched:
            self.deadlines.watch()
        return call

    def _failed(self, route: Route, error: BaseException) -> Call:
        """Return an already failed call. Raising the error here would keep the handler's frames alive."""
        call = Call(loop=self.loop)
        call.number, call.route, call.parcel = 0, route, None
        call.fail(self.localize(error))
        return call

    def _answered_late(self, route: Route, message: Message, number: int, deadline: float, value: Any) -> Call:
        """Return a pending call for an inline reply that must wait for the lease."""
        call = self._own_call(route, message, number, deadline)
        self.sink.reply(number, value)
        return call

    def _own_call(self, route: Route, message: Message, number: int, deadline: float) -> Call:
        """Register and return a pending call to a local actor."""
        call = self.calls[number] = Call(loop=self.loop)
        call.number = number
        call.deadline = deadline
        call.route = route
        call.message = message
        call.link = call.parcel = None
        self.deadlines.watch()
        return call

    def _begin_nested(self, route: Route, envelope: Envelope, now: float) -> Call | tuple[Any] | None:
        """Try to run inline an ask that a local turn makes to a local actor.

        An idle actor is in no call chain, so no cycle check is needed.

        Returns:
            The same as `ask`, or None if the turn could not start inline.
        """
        message, number, deadline, host = envelope[0], envelope[4], envelope[5], self.host
        cell = route.kind.cells.get(route.key)
        if cell is None or cell.task is not None or not (now < host.inline_until or host.open_window(now)):
            return None
        try:
            value = cell.run_now(envelope, now)
        except KeyboardInterrupt:
            raise
        except BaseException as error:
            return self._failed(route, error)
        if value is NOT_NOW:
            return None
        if value is SUSPENDED:
            return self._own_call(route, message, number, deadline)
        if monotonic() >= self.gate.until_monotonic:
            return self._answered_late(route, message, number, deadline, value)
        return (value if type(value) in SCALARS else self._answer(route, message, value),)

    def _answer(self, route: Route, message: Message, value: Any) -> Any:
        """Return an isolated copy of an inline reply."""
        try:
            return self.isolate(value)
        except CodecError as error:
            raise unencodable(route.name, message.name, self.node_id, error) from error

    def _ask(
        self,
        ref: ActorRef,
        route: Route,
        message: Message,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        stream: StreamReader | None,
        trace: str | None = None,
    ) -> Call | tuple[Any]:
        """Send an ask or open a stream: the general path behind `ask`. `trace` defaults to the running turn's."""
        options = ref._options
        turn = running_turn()
        now = monotonic()
        limit = (options.timeout if options is not None else None) or message.options.timeout or self.ask_timeout
        chain: tuple[ChainEntry, ...] = ()
        if turn is not None:
            cell: Cell = turn[0]
            check_not_fenced(cell)
            if trace is None:
                trace = self.trace_of(turn)
            if options is None or not options.detached:
                chain = (*turn[2][CHAIN], (cell.kind.name, cell.key, cell.epoch, turn[1]))
                if stream is None:
                    limit = min(limit, turn[2][DEADLINE] - now)
                    if limit <= 0:
                        raise no_time(route, message, self.node_id)
        if self.holding:
            self._check_holding(route, message)
        deadline = now + limit
        once = options.idempotency_key if options is not None else None
        link = route.link
        number = self.number = self.number + 1
        if link is None and (kwargs or not SCALARS.issuperset(map(type, args))):
            args, kwargs = self.isolate_arguments(args, kwargs, route, message)
        if link is None and turn is not None and message.may_begin and once is None and not kwargs:
            nested: Envelope = (message, args, None, self.sink, number, deadline, chain, trace)
            if (begun := self._begin_nested(route, nested, now)) is not None:
                return begun
        call: Call
        if stream is None:
            call = Call(loop=self.loop)
            call.deadline = deadline
        else:
            if once is not None:
                raise TypeError("a stream takes no idempotency key: there is no single reply to store")
            call = StreamCall(loop=self.loop)
            call.stream = weakref.ref(stream)
            call.deadline = math.inf
            deadline = StreamDeadline(limit)
            stream.limit = limit
        call.number = number
        call.route = route
        call.message = message
        call.link = link
        call.parcel = None
        if link is None:
            self.calls[number] = call
            envelope: Envelope = (message, args, kwargs or None, self.sink, number, deadline, chain, trace)
            try:
                self.host.deliver(route.kind, route.key, envelope, once)
            except CallError:
                del self.calls[number]
                raise
        else:
            head = [wire.REQUEST, number, message.number, route.key, _ttl(limit), self.routes.view_number]
            if trace is None and stream is None and once is None and not kwargs:
                head += args
            else:
                head[0] = wire.REQUEST_X
                head.append([list(args), kwargs, [*map(list, chain)], trace, None, 0, once])
            call.parcel = parcel = self._parcel(route, message, number, head, args, kwargs)
            parcel.is_nested = turn is not None
            parcel.limit = limit
            self.calls[number] = call
            if not route.send_now(parcel):
                self.routes.send(route, parcel)
        if not self.deadlines.are_watched:
            self.deadlines.watch()
        return call

    def tell(
        self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> Awaitable[None] | None:
        """Send a tell; see `Caller.tell`. The common case is written out, for speed."""
        route: Route | None = ref._route
        if route is None or route.version != self.this_thread.version:
            route = self.aim(ref, message)
        if kwargs or ref._options is not None or running_turn() is not None:
            return self._tell(ref, route, message, args, kwargs)
        link = route.link
        if link is None:
            if len(args) > 1 or (args and type(args[0]) not in SCALARS):
                args = self._isolated(args, route, message)
            cell = route.kind.cells.get(route.key)
            if cell is None and (cell := self._activated(route, message)) is None:
                return None
            envelope: Envelope = (message, args, None, None, 0, _FOREVER, (), None)
            queue = cell.queue
            if cell.task is not None and queue is not None and not cell.parked and len(queue) < route.kind.bound:
                queue.append(envelope)  # `Mailbox.accept_local` for a busy actor, written out
                return None
            accepted = cell.accept_local(envelope)
            return None if accepted is None else self.deadlines.accepted(accepted, route, message, self.ask_timeout)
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
            raise self._cannot_travel(args, kwargs, route, message) from None
        if route.credit > 0 and not route.held and len(frame) < PIECE_BYTES:
            route.credit -= 1
            out = link._out
            if link._gathers and len(out) < LAST_BEFORE_FLUSH and message.number in link._defined:
                out.append(frame)  # `Outbound.send` for an open batch, written out
            else:
                link.send(message, frame)
            connection = link.connection
            return link.drained() if connection is not None and connection.is_paused else None  # `Link.is_full`
        parcel = Parcel(message, 0, frame, None, self.loop.create_future())
        return self._sent(route, parcel, self.ask_timeout)

    def _tell(
        self,
        ref: ActorRef,
        route: Route,
        message: Message,
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
        saved: Turn | None = None,
        trace: str | None = None,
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
            self._defer(transaction, partial(self._tell_kept, transaction.turn, ref, message, args, kwargs))
            return None
        options = ref._options
        turn = saved if saved is not None else running_turn()
        now = monotonic()
        own = options.timeout if options is not None else None
        deadline = math.inf if own is None else now + own
        limit = own or self.ask_timeout
        if turn is not None:
            check_not_fenced(turn[0])
            if trace is None:
                trace = self.trace_of(turn)
            if saved is None and not (options and options.detached):
                limit = max(min(limit, turn[2][DEADLINE] - now), 0.0)
        link = route.link
        if link is None:
            if kwargs or not SCALARS.issuperset(map(type, args)):
                args, kwargs = self.isolate_arguments(args, kwargs, route, message)
            cell = route.kind.cells.get(route.key)
            if cell is None and (cell := self._activated(route, message)) is None:
                return None
            accepted = cell.accept_local((message, args, kwargs or None, None, 0, deadline, (), trace))
            return None if accepted is None else self.deadlines.accepted(accepted, route, message, limit)
        ttl = None if own is None else _ttl(own)
        head = [wire.TELL_X, message.number, route.key, self.routes.view_number, [list(args), kwargs, ttl, trace, 0]]
        parcel = self._parcel(route, message, 0, head, args, kwargs)
        if route.tell_load is None and route.send_now(parcel):
            return None
        parcel.taken = self.loop.create_future()
        parcel.is_nested = turn is not None
        return self._sent(route, parcel, limit)

    def _defer(self, transaction: Transaction, send: Callable[[], None]) -> None:
        """Send a tell once its turn has been saved."""
        transaction.keep(send)

    def _tell_kept(
        self, turn: Turn, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> None:
        """Send a tell that was deferred until its turn committed. A refusal becomes a dead letter."""

        def refused(error: BaseException) -> None:
            self.host.dead.add(display(ref._type_name, ref._key), message.name, str(error))

        async def taken(waiting: Awaitable[None]) -> None:
            try:
                await waiting
            except RingcastError as error:
                refused(error)

        try:
            waiting = self._tell(ref, self.aim(ref, message), message, args, kwargs, turn)
        except RingcastError as error:
            refused(error)
            return
        if waiting is not None:
            self.host.background(taken(waiting))

    def _sent(self, route: Route, parcel: Parcel, limit: float) -> Awaitable[None] | None:
        """Send or queue a packed tell. Return an awaitable if the sender has to wait for credit."""
        taken = parcel.taken
        assert taken is not None
        if route.tell_load is not None:
            self.routes.admit_teller(route, parcel, limit)
        self.routes.send(route, parcel)
        if not taken.done():
            return self.deadlines.accepted(taken, route, parcel.message, limit)
        taken.result()  # raises if the tell was refused
        return None

    def _parcel(
        self,
        route: Route,
        message: Message,
        number: int,
        head: list[Any],
        args: tuple[Any, ...],
        kwargs: dict[str, Any],
    ) -> Parcel:
        """Pack a message for a route that leads to a peer."""
        link = route.link
        assert link is not None
        try:
            return Parcel(message, number, *link.pack_parts(head, (*args, *kwargs.values())), None)
        except CodecError:
            raise self._cannot_travel(args, kwargs, route, message) from None

    def _cannot_travel(
        self, args: tuple[Any, ...], kwargs: dict[str, Any], route: Route, message: Message
    ) -> CodecError:
        """Return an error that names the unencodable argument, the actor and the method."""
        error = self.host.codec.explain_arguments(args, kwargs)
        return CodecError(f"{route.name}.{message.name} was not called: {error}", error.path)

    def stream(self, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]) -> StreamReader:
        """Return the iterator of a streamed reply; see `Caller.stream`."""
        return StreamReader(self, ref, message, args, kwargs)

    def open_stream(
        self, stream: StreamReader, ref: ActorRef, message: Message, args: tuple[Any, ...], kwargs: dict[str, Any]
    ) -> int:
        """Send a stream request and return its call number."""
        call = self._ask(ref, self.aim(ref, message), message, args, kwargs, stream)
        assert isinstance(call, Call), "a stream never runs inline"
        if not message.options.read_only:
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
        return asyncio.current_task() if turn is None else (turn[0], turn[1])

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
        if call.link is None:
            self.host.pull(self.sink, number, count)
        else:
            call.link.send_frame([wire.PULL, number, count])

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

    def abandon_later(self, number: int, holder: object) -> None:
        """Schedule a stream to be closed. Safe to call from a finalizer on any thread."""
        if not self.loop.is_closed():
            self.loop.call_soon_threadsafe(self._release, holder)
            self.loop.call_soon_threadsafe(self.abandon, number)

    def _cancel(self, call: Call, number: int, *, expired: bool) -> bool:
        """Cancel a call at its owner, which reports where an `expired` one was.

        Return False if a local call is not found.
        """
        route = call.route
        if call.link is None:
            return self.host.cancel(route.kind, route.key, self.sink, number, expired)
        if call.link.is_up:
            call.link.send_cancel(call.message, number, route.key, expired)
        return True

    def _ask_where(self, call: Call) -> bool:
        return self._cancel(call, call.number, expired=True)

    def aim(self, ref: ActorRef, message: Message) -> Route:
        """Return a ref's route, resolved to the actor's current owner.

        Raises:
            NodeStopped: If this node is not running.
            RuntimeError: If the caller is not on the node's event loop.
            Unreachable: If no member hosts the actor; certainty NOT_SENT.
        """
        if self.stopped is not None:
            raise NodeStopped(self.stopped, certainty=NOT_SENT, method=message.name, node=self.node_id)
        if running_loop() is not self.loop:
            self.require_loop(f"{display(ref._type_name, ref._key)}.{message.name}")
        try:
            route = self.routes.to(ref._type_name, ref._key, ref._node)
        except CallError as error:
            error.method = message.name
            self.host.kinds.named(ref._type_name).count_error(error)
            raise
        ref._route = route
        self.this_thread.version = self.routes.version
        return route

    def require_loop(self, what: str) -> None:
        """Raise `RuntimeError` unless the caller runs on this router's event loop."""
        if running_loop() is not self.loop:
            raise RuntimeError(
                f"{what} was called in another event loop than the one of node {self.node_id}; from a thread: "
                f"asyncio.run_coroutine_threadsafe(ref.method(…), loop).result(), with the node's loop"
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
            raise self._cannot_travel(args, kwargs, route, message) from None

    def _activated(self, route: Route, message: Message) -> Cell | None:
        """Activate the target of a tell. If the actor has stopped, record a dead letter and return None."""
        try:
            return self.host.activate(route.kind, route.key)
        except ActorStopped as error:
            self.host.dead.add(route.name, message.name, str(error))
            return None

    def localize(self, error: BaseException) -> BaseException:
        """Return a handler's error in the form in which a remote caller would receive it."""
        if (error.__traceback__ is None or not self.copy_local) and not is_control_flow(error):
            return error
        codec = self.host.codec
        return error_from_wire(error_to_wire(error, self.node_id, codec), codec)

    # ---- tracing, watches, counters and shutdown ------------------------------------------------

    def trace_of(self, turn: Turn) -> str:
        """Return the trace id of a turn's call chain, for logs."""
        cell, number, envelope = turn
        return envelope[TRACE] or f"{self.node_id[:6]}-{cell.epoch:x}.{number:x}"

    async def watch(self, ref: ActorRef, notice: Callable[[str], None]) -> Callable[[], None]:
        """See `Caller.watch`."""
        if self.stopped is None:
            self.require_loop("watching")
        return await self.host.lifecycle.watch(ref, notice)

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
