"""Calls that a gateway makes to an actor's owner on behalf of a client.

A client is not a member, so the owner cannot reply to it directly. The client's node, its gateway, makes the call and
names the client. Arguments and replies are *sealed*: packed separately, so they pass through the gateway as opaque
bytes. The gateway therefore needs no application classes, and a client's data is not decoded until the owner has
authorized the call.

Sealed values never use pickle, and `Bounds` limits what is decoded from them. A ref to a class that no member hosts is
refused, because the node would have to remember the name.

At the owner, the sink of such a call is a `SealedReplies`. It seals replies and compares equal to the gateway's sink,
so a CANCEL or PULL from the gateway finds the call. A client's tell has a sink too: an exception goes back as a dead
letter and does not fail the actor. Otherwise a client could crash any activation that it may send a tell to.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import TYPE_CHECKING, Any, cast

import msgpack

from ringcast.errors import CodecError, NotAllowed

from ...actors.messages import HandlerOptions, Message
from ...actors.ref import display, unknown_messages
from ...discovery.msgpack_check import check_msgpack
from ...security.identity import CLIENT, HTTP_SIGNER, Identity
from ..activation.messages.envelope import ClientSink, ErrorSink
from ..codec.exceptions import error_from_wire, error_to_wire
from .authorization import short_name
from .calls import unencodable_reply
from .withheld import WithheldTracebacks

if TYPE_CHECKING:
    from ..codec.codec import Codec

CLIENT_CALL = Message("ringcast", "call of a client", None, False, HandlerOptions())
"""The placeholder in an `OutboundMessage` that holds a client's call. The frame has the real class and method."""

_NAMES = frozenset({str})

CALLERS_KEPT = 1024
"""Maximum number of cached client identities."""


class SealedCodec:
    """Packs and unpacks sealed values on one node."""

    def __init__(self, codec: Codec, node_id: str, cluster: str, *, has_tracebacks: bool) -> None:
        """Create the node's sealer.

        Args:
            codec: An unshared codec without pickle and with the bounds for clients.
            node_id: The id of this node.
            cluster: The cluster's name.
            has_tracebacks: Whether errors sent to clients include the traceback.
        """
        self._codec = codec
        self._node_id = node_id
        self._cluster = cluster
        self._has_tracebacks = has_tracebacks
        self._callers: dict[bytes, Identity] = {}
        self._withheld = WithheldTracebacks(node_id)

    def seal(self, value: object) -> bytes:
        """Pack a value.

        Raises:
            CodecError: If the value cannot be encoded for a client.
        """
        return self._codec.pack(value)

    def arguments(self, sealed: bytes, *, is_validated: bool = False) -> tuple[list[Any], dict[str, Any]]:
        """Unpack the positional and keyword arguments of a call. Validated records skip their constructors.

        Raises:
            CodecError: If they are undecodable or malformed.
        """
        parts: Any = (self._codec.unpack_validated if is_validated else self._codec.unpack)(sealed)
        if parts.__class__ in (list, tuple) and len(parts) == 2:
            args, kwargs = parts
            if args.__class__ is list and kwargs.__class__ is dict and _NAMES.issuperset(map(type, kwargs)):
                return args, kwargs
        raise CodecError("the arguments are not a list and a map with string keys")

    def error(self, error: BaseException) -> list[Any]:
        """Return an error in wire format."""
        wire = error_to_wire(error, self._node_id, self._codec, has_traceback=self._has_tracebacks)
        if not self._has_tracebacks:
            wire[2] = f"(node {self._node_id} keeps tracebacks in its log: client_tracebacks=True sends them)"
        return wire

    def unpack_error(self, wire: list[Any]) -> BaseException:
        """Return the error that a member has packed for a client."""
        return error_from_wire(wire, self._codec)

    def failure(self, error: BaseException, message: Message, caller: Identity, *, is_told: bool) -> list[Any]:
        """Return the error of a call in wire format. Its traceback goes to the caller or into this node's log."""
        is_for_member = caller.signed_by == HTTP_SIGNER
        if is_told or not (is_for_member or self._has_tracebacks):
            self._withheld.add(error, f"{short_name(message.class_name)}.{message.name}", caller.name, is_told=is_told)
        return error_to_wire(error, self._node_id, self._codec) if is_for_member and not is_told else self.error(error)

    def caller(self, packed: bytes) -> Identity:
        """Unpack the client identity that a gateway sent.

        Raises:
            CodecError: If the identity is malformed.
        """
        found = self._callers.get(packed)
        if found is None:
            found = self._identity(packed)
            if len(self._callers) >= CALLERS_KEPT:
                self._callers.clear()
            self._callers[packed] = found
        return found

    def _identity(self, packed: bytes) -> Identity:
        try:
            check_msgpack(packed, depth=2)
            parts: Any = cast("Any", msgpack).unpackb(packed)
        except ValueError as error:
            raise CodecError(f"a node has sent a client's call without a valid client identity: {error}") from None
        match parts:
            case [str(), bytes(), None | list(), None | str()]:
                name, key, patterns, signed_by = cast(
                    "tuple[str, bytes, list[object] | None, str | None]", tuple(cast("list[Any]", parts))
                )
                allowed = None if patterns is None else tuple(one for one in patterns if isinstance(one, str))
                return Identity(CLIENT, self._cluster, name, key, allowed, signed_by)
            case _:
                raise CodecError("a node has sent a client's call without a valid client identity")


def packed_caller(identity: Identity) -> bytes:
    """Pack a client's identity for the actor's owner."""
    allow = None if identity.allow is None else list(identity.allow)
    return cast("bytes", cast("Any", msgpack).packb([identity.name, identity.key, allow, identity.signed_by]))


def named_message(class_name: str, method: str) -> Message:
    """Return a single-use `Message` with the names that a client gave.

    All methods of a class share one number, so invented names cannot grow a link's table of definitions.
    """
    return Message(class_name, method, None, False, HandlerOptions(), number=unknown_messages(class_name, "?").number)


def check_exposed(message: Message, key: Any) -> None:
    """Check that clients may call a handler.

    Raises:
        NotAllowed: If the handler is not exposed.
    """
    if not message.is_exposed:
        raise NotAllowed(
            f"{display(message.class_name, key)}: {short_name(message.class_name)}.{message.name} is not exposed "
            f"to clients: @handler(expose=True) opens it, or `expose=True` among the keywords of its class"
        )


class SealedReplies(ClientSink):
    """The sink of a call that a gateway makes for a client."""

    __slots__ = ("__weakref__", "is_answered", "is_told", "message", "on_failure", "packed", "peer", "request")

    seals: SealedCodec

    def __init__(self, inner: ErrorSink, message: Message, packed: bytes, is_told: bool, seals: SealedCodec) -> None:
        """Wrap the sink that leads to the gateway.

        Args:
            inner: The link to the gateway, or the local sink if this node is the gateway.
            message: The handler that is called.
            packed: The client's packed identity.
            is_told: Whether the message is a tell, so that only the gateway waits for its completion.
            seals: This node's `SealedCodec`.
        """
        self.inner = inner
        self.peer = inner.peer
        self.message = message
        self.packed = packed
        self.caller = caller = seals.caller(packed)
        self.request: bytes | None = None
        """The digest of an HTTP request, if its validation may give other arguments each time."""
        if caller.signed_by == HTTP_SIGNER and caller.key:
            self.caller, self.request = replace(caller, key=b""), caller.key
        self.is_told = is_told
        self.is_answered = False
        self.on_failure: Callable[[BaseException], None] | None = None
        self.seals = seals  # pyright: ignore[reportIncompatibleVariableOverride]
        self.arguments: bytes | None = None
        """A digest of the sealed arguments, if the call has an idempotency key.

        Decoded arguments cannot be compared, because a record class may generate new ids each time.
        """

    def __eq__(self, other: object) -> bool:
        """Compare equal to the inner sink, so that a cancel from the gateway matches this call."""
        return other is self.inner or (isinstance(other, SealedReplies) and other.inner is self.inner)

    def __hash__(self) -> int:
        """Hash as the inner sink."""
        return hash(self.inner)

    def reply(self, number: int, value: Any) -> None:
        """Send a sealed reply. For a tell, send None to signal completion."""
        self.is_answered = True
        try:
            sealed = self.seals.seal(None if self.is_told else value)
        except CodecError as error:
            self.fail(number, unencodable_reply(None, None, self.peer, error))
        else:
            self.inner.reply(number, sealed)

    def fail(self, number: int, error: BaseException) -> None:
        """Send an error reply."""
        self.is_answered = True
        if self.on_failure is not None:
            self.on_failure(error)
        self.inner.refuse(number, self.seals.failure(error, self.message, self.caller, is_told=self.is_told))

    def item(self, number: int, value: Any) -> None:
        """Send one item of a stream."""
        self.inner.item(number, self.seals.seal(value))

    def end(self, number: int) -> None:
        """End a stream."""
        self.inner.end(number)
