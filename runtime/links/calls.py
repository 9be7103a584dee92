"""Pending calls and packed outgoing messages.

A `OutstandingCall` is an ask or a stream made by this node. Its number is unique on this node, so the reply may come
from any peer, for example after forwarding. An `OutboundMessage` is packed, and is queued or may have to be resent.
"""

from __future__ import annotations

import asyncio
import copy
import weakref
from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Any, Protocol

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

PLAIN = frozenset({int, str, float, bool, type(None), dict, tuple})
"""Types that are packed inline, as are lists (`Codec.pack_lists`). Others may be, or contain, a large buffer."""


class StreamConsumer(Protocol):
    """The consumer of a streamed reply."""

    def feed(self, item: Any) -> None:
        """Buffer a received item."""
        ...

    def end(self) -> None:
        """End the stream after the buffered items."""
        ...

    def fail(self, error: BaseException) -> None:
        """Raise `error` in the consumer after the buffered items."""
        ...


class OutboundMessage:
    """A packed message that is being sent or is queued in a route."""

    __slots__ = ("buffers", "frame", "is_nested", "is_sent", "limit", "message", "number", "repeats", "taken", "view")

    def __init__(
        self,
        message: Message,
        number: int,
        frame: bytes,
        buffers: list[memoryview] | None,
        taken: asyncio.Future[None] | None,
    ) -> None:
        """Wrap a frame. For a tell, `taken` is resolved once the frame is sent."""
        self.message = message
        self.number = number
        self.frame = frame
        self.buffers = buffers
        self.taken = taken
        self.is_sent = False
        self.repeats = 0
        """How often the message was sent before. The handler may then have run, or a mailbox may still hold it."""
        self.view = 0
        """The number of the view under which the message was queued, or 0 if that is not known."""
        self.limit: float | None = None
        """The call's timeout in seconds, or None for the handler's default."""
        self.is_nested = False
        """Whether a running turn sent the message. Such messages are exempt from link backpressure."""

    @property
    def size(self) -> int:
        """The size in bytes, including out-of-band buffers."""
        return size_of(self.frame, self.buffers)

    @property
    def is_large(self) -> bool:
        """Whether the message is sent in pieces."""
        return len(self.frame) >= PIECE_BYTES or bool(self.buffers)


class BacklogMessage(OutboundMessage):
    """A message that this node passes on to its actor's node."""

    __slots__ = ("key", "kind")

    kind: HostedClass
    key: Any

    @property
    def is_relayed_tell(self) -> bool:
        """Whether it is a client's tell, for whose end a gateway waits without a deadline."""
        return False


class OutstandingCall(asyncio.Future[Any]):
    """The future that the caller of an ask awaits. Also tracks an open stream."""

    __slots__ = ("deadline", "is_forwarded", "link", "message", "number", "outbound", "route", "source")

    number: int
    deadline: float
    """In monotonic seconds. Infinite for a stream, whose reader applies the timeout."""
    route: Route
    message: Message
    link: PeerLink | None
    """The link on which the reply is expected, or None for a local call."""
    source: PeerLink | None
    """The link of a stream's latest item; unset before the first. Items can outrun the news that a call has moved."""
    is_forwarded: bool
    """Set once a node has passed the call on, and unset before."""
    outbound: OutboundMessage | bytes | None
    """The packed message, or its frame, for a call to a peer."""

    @property
    def is_waiting(self) -> bool:
        """Whether the message is still queued. Unless it is a resend, the handler has not run."""
        return type(self.outbound) is OutboundMessage and not self.outbound.is_sent

    @property
    def may_be_unsent(self) -> bool:
        """Whether the message is still queued, or is a large one whose transfer may not have ended."""
        outbound = self.outbound
        return type(outbound) is OutboundMessage and (
            not outbound.is_sent or (outbound.is_large and self.route.blockers > 0)
        )

    @property
    def is_answered(self) -> bool:
        """Whether the call completed with a value or an exception from the handler."""
        return self.done() and not self.cancelled() and not isinstance(self.exception(), CallError)

    @property
    def is_told(self) -> bool:
        """Whether the call carries the tell of a client or an HTTP user, which runs at most once."""
        return False

    @property
    def accepted(self) -> asyncio.Future[None] | None:
        """The future, if any, to resolve when a local mailbox accepts the message."""
        return None

    def start_inline(self, cell: Cell, envelope: Envelope) -> bool:
        """Start the turn of a call that has come to this node's actor over no link, if it may; return whether so."""
        return False

    @property
    def repeats(self) -> int:
        """The number of attempts before the present one."""
        return self.outbound.repeats if isinstance(self.outbound, OutboundMessage) else 0

    def _for_all_attempts(self, error: BaseException) -> BaseException:
        """Return the error of the whole call, given that of its last attempt."""
        if isinstance(error, CallError | StoreError) and error.certainty is NOT_SENT and self.repeats:
            error = copy.copy(error)  # other calls may share it
            error.args = (f"{error.args[0]}; an earlier attempt was sent, and may take effect",)
            error.certainty = MAYBE_EXECUTED
        return error

    def fail(self, error: BaseException) -> None:
        """Raise `error` in the caller."""
        if not self.done():
            error = self._for_all_attempts(error)
            self.route.kind.count_error(error)
            self.set_exception(error)
            self.exception()  # avoids "exception was never retrieved" for an abandoned call

    def refuse(self, wire: list[Any], link: PeerLink | None) -> None:
        """Fail the call with an error in wire format. `link` is its source, or None for this node."""
        assert link is not None, "local errors have a wire form only in calls of clients"
        self.fail(self.blamed(error_from_wire(wire, link.codec)))

    def blamed(self, error: BaseException) -> BaseException:
        """Add the call's actor and method to an error that lacks them, and return the error."""
        if isinstance(error, CallError) and error.actor is None:
            error.actor, error.method = self.route.name, self.message.name
            error.args = (f"{error.actor}.{error.method}: {error.args[0]}",)
        return error

    def reader(self) -> StreamConsumer | None:
        """Return the stream's consumer, or None if there is none."""
        return None


class HeldCall:
    """An ask of a turn that shares a commit. Awaiting it sends it, once the turns before that one are written."""

    __slots__ = ("_ask", "_shared")

    number = 0

    def __init__(self, shared: Any, ask: Callable[[], Any]) -> None:
        """Hold `ask` back for a `SharedCommit`."""
        self._shared, self._ask = shared, ask

    def __await__(self) -> Generator[Any, None, Any]:
        """Return the reply."""
        yield from self._shared.earlier_saved().__await__()
        asking: Generator[Any, None, Any] = self._ask().__await__()
        return (yield from asking)

    def done(self) -> bool:
        """Return True."""
        return True


class YieldingReply(tuple[Any]):
    """An inline reply after the time for inline turns is used up. Awaiting it lets the event loop run first."""

    __slots__ = ()

    number = 0

    def __await__(self) -> Generator[None, None, Any]:
        """Return the reply in the next loop iteration."""
        yield
        return self[0]

    def done(self) -> bool:
        """Return True."""
        return True


class StreamCall(OutstandingCall):
    """A call whose reply is a stream of items."""

    __slots__ = ("stream",)

    stream: weakref.ref[StreamConsumer]

    def fail(self, error: BaseException) -> None:
        """Raise `error` in the stream's consumer."""
        if (stream := self.stream()) is not None:
            self.route.kind.count_error(error)
            stream.fail(error)

    def reader(self) -> StreamConsumer | None:
        """Return the stream's consumer, unless it was garbage-collected."""
        return self.stream()


def is_application_class(class_name: str) -> bool:
    """Return whether a class is the application's. Only its messages are held to a size limit below `PIECE_BYTES`.

    The calls between nodes and those of the built-in actors are batches, which are not cut to fit such a limit.
    """
    return not f"{class_name}:".startswith(BUILT_IN)


def size_of(frame: bytes, buffers: list[memoryview] | None) -> int:
    """Return the bytes of a packed frame and its out-of-band buffers."""
    return len(frame) + sum(buffer.nbytes for buffer in buffers) if buffers else len(frame)


def unencodable_arguments(
    codec: Codec, route: Route, message: Message, args: Any, kwargs: dict[str, Any]
) -> CodecError:
    """Return an error that names the unencodable argument, the actor and the method."""
    error = codec.explain_arguments(args, kwargs)
    return CodecError(f"{route.name}.{message.name} was not called: {error}", error.path)


def unencodable_reply(actor: str | None, method: str | None, node: str, error: BaseException) -> CallError:
    """Return the error for a reply that cannot be encoded or decoded. The caller's node fills in a missing actor."""
    whom = "the handler" if actor is None else f"{actor}.{method}"
    failure = CallError(
        f"{whom} ran, but its reply cannot travel: {error}",
        certainty=EXECUTED,
        actor=actor,
        method=method,
        node=node,
    )
    failure.__cause__ = error
    return failure
