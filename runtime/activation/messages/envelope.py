"""Envelopes, which carry messages through a mailbox, and reply targets, which receive their replies.

A message is *asked* if its sender waits for a reply, and *told* if not. An ask is identified by its reply target
together with its number, which the caller has chosen.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Protocol

from ....actors.messages import Message
from ....actors.turn import ChainEntry

if TYPE_CHECKING:
    from ringcast.security.identity import Identity

    from ...flow.in_flight import Weight


class ReplyTarget(Protocol):
    """The destination of replies: a peer's link, or a caller on this node. `number` says which call is answered."""

    peer: str
    """Id of the node that asked."""

    def reply(self, number: int, value: Any) -> None:
        """Answer an ask. A value that cannot be encoded becomes an error of certainty EXECUTED."""
        ...

    def fail(self, number: int, error: BaseException) -> None:
        """Answer an ask or a stream with an error."""
        ...

    def item(self, number: int, value: Any) -> None:
        """Send one item of a stream.

        Raises:
            CodecError: If the item cannot be encoded.
        """
        ...

    def end(self, number: int) -> None:
        """End a stream after its last item."""
        ...


class ErrorReplyTarget(ReplyTarget, Protocol):
    """A reply target that also accepts errors that are encoded already."""

    def refuse(self, number: int, error: list[Any]) -> None:
        """Answer a call with an error in its wire form."""
        ...


class Sealer(Protocol):
    """Encodes values in the form that clients receive, so that a gateway can pass them on without decoding them."""

    def seal(self, value: object) -> bytes:
        """Encode a value, or raise `CodecError`."""
        ...

    def error(self, error: BaseException) -> list[Any]:
        """Return an error in its wire form."""
        ...


class ClientReplyTarget:
    """Base class of the reply targets of calls that a gateway node makes on behalf of a client.

    Attributes:
        caller: The client.
        is_told: Whether the client has sent a tell, and so expects no result.
        arguments: The digest of the arguments as the client sent them, if the call has an idempotency key.
        inner: The reply target that leads to the gateway.
        seals: Encodes the replies for the client.
    """

    __slots__ = ("arguments", "caller", "inner", "seals")

    caller: Identity
    is_told: bool
    arguments: bytes | None
    inner: ErrorReplyTarget
    seals: Sealer


@dataclass(slots=True, eq=False)
class Envelope:
    """One message on its way into a turn. Hot paths pass the fields by position, which is faster.

    Attributes:
        message: The handler to call.
        args: Its positional arguments.
        kwargs: Its keyword arguments; None for none.
        reply_to: Where the answer goes; None for a told message.
        number: The call's number at its caller; 0 for a told message.
        deadline: The monotonic time after which it is not started; infinity for no limit.
        chain: The turns that wait for the answer, from the first ask that led here. Empty for a call from outside.
        trace: The chain's name for logs; None where the call began outside of actors.
        weight: What a peer's message is charged to its account while it waits; None for a message of this node.
        item_limit: Seconds that each item of a stream may take; None if the caller expects no stream.
        sealed: A client's arguments as it sent them, until the actor's node has decoded them.
        cause: The span that the turn's span follows. Only the node's tracer reads it.
        teller: For a told message from another node, the packed identity of that sender. If the message is forwarded,
            the next owner's authorization hook needs it.
    """

    message: Message
    args: Sequence[Any] = ()
    kwargs: dict[str, Any] | None = None
    reply_to: ReplyTarget | None = None
    number: int = 0
    deadline: float = math.inf
    chain: tuple[ChainEntry, ...] = ()
    trace: str | None = None
    weight: Weight | None = None
    item_limit: float | None = None
    sealed: bytes | None = None
    cause: Any = None
    teller: bytes | None = None

    def copy(self) -> Envelope:
        """Return a shallow copy. It is faster than `dataclasses.replace`, whose checks it skips."""
        return Envelope(*_field_values(self))


@dataclass(slots=True, eq=False)
class TimerTick(Envelope):
    """The message of a timer. Nobody could send it again, so it is not refused when the node loses its lease.

    Attributes:
        has_outlasted_lease: Whether it has stayed in the mailbox while the other messages were refused.
    """

    has_outlasted_lease: bool = False


@dataclass(slots=True, eq=False)
class PoolTell(Envelope):
    """A tell that a pool has sent while an actor was loading. It has either a `fallback` or `meant_for`.

    Attributes:
        fallback: The key of the pool's actor that gets it if this one does not start, or not in time.
        meant_for: The path of the loading actor that takes it, if it still waits here when that has started.
        seen_at: The monotonic time at which it was first found waiting.
    """

    fallback: Any = None
    meant_for: str | None = None
    seen_at: float = math.inf


_field_values = attrgetter(*Envelope.__slots__)


def key_of(envelope: Envelope) -> object:
    """Return the key by which a message is found: ``(reply_to, number)`` for an ask, the envelope itself for a tell."""
    return envelope if envelope.reply_to is None else (envelope.reply_to, envelope.number)
