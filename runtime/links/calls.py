"""The records of the sending side: calls that wait for a reply, and packed messages that wait to be sent.

An `OutstandingCall` is an ask or a stream made by this node. Its number is unique on this node, so the reply may come
from any peer, for example after forwarding. An `OutboundMessage` is a packed ask or tell that is queued, or that may
have to be resent.
"""

import asyncio
import copy
import weakref
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from ringcast.errors import EXECUTED, MAYBE_EXECUTED, NOT_SENT, CallError, CodecError, StoreError

from ...actors.messages import Message
from ...discovery.partitions.groups import BUILT_IN
from ..codec.exceptions import error_from_wire
from ..transport.frames import PIECE_BYTES

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.messages.envelope import Envelope
    from ..activation.placement.hosted_classes import HostedClass
    from ..codec.codec import Codec
    from .link import PeerLink
    from .route import Route

SCALARS = frozenset({int, str, float, bool, bytes, type(None)})
"""Immutable types, which are passed between actors of one node without copying."""

PLAIN = frozenset({int, str, float, bool, type(None)})
"""Types that neither are nor contain a large buffer."""

NESTING = frozenset({dict, tuple, list})
"""Types that are packed with `Codec.pack_nested`, which is quickest if they hold no large buffer."""


# ---- packed messages -------------------------------------------------------------------------------


class PeerProcess(NamedTuple):
    """The process at the other end of a link: a node's id and incarnation, or for a client only the node's address."""

    name: str
    incarnation: int = 0


class OutboundMessage:
    """A packed ask or tell that is being sent, or is queued in a route.

    Attributes:
        message: The handler that it calls.
        number: The number of its call, or 0 for a tell.
        frame: The packed frame.
        buffers: Large values that are sent beside the frame, so that they need not be copied into it.
        taken: What the sender of a tell awaits. It is resolved once the frame is sent.
        is_sent: Whether it has left its route's queue.
        repeats: How often it was sent before. The handler may then have run, or a mailbox may still hold it.
        interrupted_on: The peers whose connections ended during those attempts, if the call has a limit on lost nodes.
        view: The number of the view under which it was queued, or 0 if that is not known.
        limit: The call's timeout in seconds, or None for the handler's default.
        is_nested: Whether a running turn has sent it. Such messages are exempt from the link's backpressure.
        held_at: The monotonic time since which it has waited because of that backpressure, if it has.
    """

    __slots__ = (
        "buffers",
        "frame",
        "held_at",
        "interrupted_on",
        "is_nested",
        "is_sent",
        "limit",
        "message",
        "number",
        "repeats",
        "taken",
        "view",
    )

    def __init__(
        self,
        message: Message,
        number: int,
        frame: bytes,
        buffers: list[memoryview] | None,
        taken: asyncio.Future[None] | None,
    ) -> None:
        """Wrap a frame that has not been sent yet."""
        self.message = message
        self.number = number
        self.frame = frame
        self.buffers = buffers
        self.taken = taken
        self.is_sent = False
        self.repeats = 0
        self.interrupted_on: tuple[PeerProcess, ...] = ()
        self.view = 0
        self.limit: float | None = None
        self.is_nested = False
        self.held_at: float | None = None

    @property
    def size(self) -> int:
        """The size in bytes, including the buffers."""
        return size_of(self.frame, self.buffers)

    @property
    def is_large(self) -> bool:
        """Whether the message is sent in pieces, between which other actors' messages can pass."""
        return len(self.frame) >= PIECE_BYTES or bool(self.buffers)


class BacklogMessage(OutboundMessage):
    """What a link knows of a message that this node forwards. It has no route, and waits in the link's backlog.

    Attributes:
        actor_class: The actor's class.
        key: The actor's key.
    """

    __slots__ = ("actor_class", "key")

    actor_class: HostedClass
    key: Any

    @property
    def is_relayed_tell(self) -> bool:
        """Whether it is a client's tell, for whose end a gateway waits without a deadline."""
        return False


def size_of(frame: bytes, buffers: list[memoryview] | None) -> int:
    """Return the bytes of a packed frame and of the buffers that are sent beside it."""
    if not buffers:
        return len(frame)
    return len(frame) + sum(buffer.nbytes for buffer in buffers)


def is_application_class(class_name: str) -> bool:
    """Return whether a class is the application's. Only its messages are held to a size limit below `PIECE_BYTES`.

    The RPCs between nodes and the calls of the built-in actors are batches, which are not cut to fit such a limit.
    """
    return not f"{class_name}:".startswith(BUILT_IN)


# ---- calls -----------------------------------------------------------------------------------------


class StreamConsumer(Protocol):
    """The reader of a streamed reply."""

    def feed(self, item: Any) -> None:
        """Buffer a received item."""
        ...

    def end(self) -> None:
        """End the stream after the buffered items."""
        ...

    def fail(self, error: BaseException) -> None:
        """Raise `error` in the reader after the buffered items."""
        ...


class OutstandingCall(asyncio.Future[Any]):
    """The future that the caller of an ask awaits. Subclasses stand for streams and for the calls of clients.

    There is one for each ask, so it has no `__init__` of its own: `Router.new_call` sets the attributes.

    Attributes:
        number: The number by which the reply names the call.
        deadline: In monotonic seconds. Infinite for a stream, whose reader applies the timeout.
        route: The route to the actor.
        message: The handler that is called.
        link: The link on which the reply is expected, or None for a local call.
        outbound: The packed message; only its frame if it was sent on the fast path; None for a local call.
        source: The link of a stream's latest item, which can outrun the news that the call has moved. It is unset
            before the first item.
        is_forwarded: True once a node has passed the call on. It is unset before.
    """

    __slots__ = ("deadline", "is_forwarded", "link", "message", "number", "outbound", "route", "source")

    number: int
    deadline: float
    route: Route
    message: Message
    link: PeerLink | None
    outbound: OutboundMessage | bytes | None
    source: PeerLink | None
    is_forwarded: bool

    @property
    def is_waiting(self) -> bool:
        """Whether the message is still queued in its route. Unless it is a resend, the handler has not run."""
        return type(self.outbound) is OutboundMessage and not self.outbound.is_sent

    @property
    def may_be_unsent(self) -> bool:
        """Whether the message is still queued, or is a large one whose transfer may not have ended."""
        outbound = self.outbound
        if type(outbound) is not OutboundMessage:
            return False
        return not outbound.is_sent or (outbound.is_large and self.route.blockers > 0)

    @property
    def is_answered(self) -> bool:
        """Whether the call has completed with a value, or with an exception from the handler."""
        return self.done() and not self.cancelled() and not isinstance(self.exception(), CallError)

    @property
    def repeats(self) -> int:
        """The number of attempts before the present one."""
        return self.outbound.repeats if isinstance(self.outbound, OutboundMessage) else 0

    @property
    def interrupted_on(self) -> tuple[PeerProcess, ...]:
        """See `OutboundMessage.interrupted_on`."""
        return self.outbound.interrupted_on if isinstance(self.outbound, OutboundMessage) else ()

    def fail(self, error: BaseException) -> None:
        """Raise `error` in the caller, unless the call has ended, and count it in the metrics of the actor's class."""
        if not self.done():
            error = self._error_of_all_attempts(error)
            self.route.actor_class.count_error(error)
            self.set_exception(error)
            self.exception()  # avoids "exception was never retrieved" for an abandoned call

    def _error_of_all_attempts(self, error: BaseException) -> BaseException:
        """Return the error of the whole call, given that of its last attempt. A resent call is never NOT_SENT."""
        if isinstance(error, CallError | StoreError) and error.certainty is NOT_SENT and self.repeats:
            error = copy.copy(error)  # other calls may share it
            error.args = (f"{error.args[0]}; an earlier attempt was sent, and may take effect",)
            error.certainty = MAYBE_EXECUTED
        return error

    def refuse(self, wire: list[Any], link: PeerLink | None) -> None:
        """Fail the call with an error in wire format. `link` is its source, or None for this node."""
        assert link is not None, "local errors have a wire form only in calls of clients"
        self.fail(self.blamed(error_from_wire(wire, link.codec)))

    def blamed(self, error: BaseException) -> BaseException:
        """Add the call's actor and method to an error that lacks them, and return the error."""
        if isinstance(error, CallError) and error.actor is None:
            error.actor = self.route.name
            error.method = self.message.name
            error.args = (f"{error.actor}.{error.method}: {error.args[0]}",)
        return error

    # The rest is for subclasses to override.

    def reader(self) -> StreamConsumer | None:
        """Return the reader of a stream. An ask has none."""
        return None

    @property
    def is_told(self) -> bool:
        """Whether the call carries the tell of a client or an HTTP user, which runs at most once."""
        return False

    @property
    def accepted(self) -> asyncio.Future[None] | None:
        """For such a tell, the future to resolve when a local mailbox accepts it."""
        return None

    def start_inline(self, cell: Cell, envelope: Envelope) -> bool:
        """Start the turn of a client's call to this node's own actor at once, if that may be; return whether it was."""
        return False


class StreamCall(OutstandingCall):
    """A call whose reply is a stream of items. Those go to its reader, and nobody awaits the future itself."""

    __slots__ = ("stream",)

    stream: weakref.ref[StreamConsumer]

    def fail(self, error: BaseException) -> None:
        """Raise `error` in the stream's reader, if that still exists."""
        reader = self.stream()
        if reader is not None:
            self.route.actor_class.count_error(error)
            reader.fail(error)

    def reader(self) -> StreamConsumer | None:
        """Return the stream's reader, unless it was garbage-collected."""
        return self.stream()


# ---- other awaitables that `Router.ask` returns ----------------------------------------------------


class HeldCall:
    """An ask that is not sent yet, because its turn has seen state which earlier turns have not saved.

    That happens where several turns of a durable actor share one commit. Awaiting it waits for the save, and then asks.
    """

    __slots__ = ("_ask", "_shared_commit")

    number = 0
    """It has no call number, so there is nothing to cancel."""

    def __init__(self, shared_commit: Any, ask: Callable[[], Any]) -> None:
        """Hold `ask` back until the earlier turns of a `SharedCommit` are saved."""
        self._shared_commit = shared_commit
        self._ask = ask

    def __await__(self) -> Generator[Any, None, Any]:
        """Wait for the earlier turns' save, send the ask, and return its reply."""
        yield from self._shared_commit.earlier_saved().__await__()
        asking: Generator[Any, None, Any] = self._ask().__await__()
        return (yield from asking)

    def done(self) -> bool:
        """Return True, so that a caller which stops waiting does not try to cancel a call."""
        return True


class YieldingReply(tuple[Any]):
    """The reply of a local actor that has answered at once, after the time for such turns was used up.

    Awaiting it lets the event loop run first, so that a caller which asks in a loop does not starve other tasks.
    """

    __slots__ = ()

    number = 0
    """It has no call number, so there is nothing to cancel."""

    def __await__(self) -> Generator[None, None, Any]:
        """Return the reply in the next loop iteration."""
        yield
        return self[0]

    def done(self) -> bool:
        """Return True, since the reply is there."""
        return True


# ---- errors of encoding ----------------------------------------------------------------------------


def unencodable_arguments(
    codec: Codec, route: Route, message: Message, args: Any, kwargs: dict[str, Any]
) -> CodecError:
    """Return the error for a call that could not be packed. It names the actor, the method and the bad argument."""
    error = codec.explain_arguments(args, kwargs)
    return CodecError(f"{route.name}.{message.name} was not called: {error}", error.path)


def unencodable_reply(actor: str | None, method: str | None, node: str, error: BaseException) -> CallError:
    """Return the error for a reply that cannot be encoded or decoded. The caller's node fills in a missing actor."""
    handler = "the handler" if actor is None else f"{actor}.{method}"
    failure = CallError(
        f"{handler} ran, but its reply cannot travel: {error}",
        certainty=EXECUTED,
        actor=actor,
        method=method,
        node=node,
    )
    failure.__cause__ = error
    return failure
