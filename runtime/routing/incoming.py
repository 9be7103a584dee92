"""The slow path for frames from peers: activation, forwarding, call options and cancels.

A request for an actor that has no cell here activates the actor if this node owns it. Otherwise the request is
forwarded to the owner and the sender is notified. If the sender has a newer view than this node, the request first
waits for that view; see `early_messages`.
"""

from __future__ import annotations

import hashlib
import math
from collections.abc import Awaitable, Callable
from functools import partial
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, CallError, Certainty, CodecError, NotAllowed, RingcastError, Unreachable

from ...actors.messages import Message
from ...actors.ref import display, is_spawned
from ...discovery.partitions.ring import check_key
from ..activation.messages.envelope import Envelope, ErrorSink
from ..codec.digests import digest_of, either
from ..codec.explain import without_data
from ..flow.slices import BUDGET, CHECK
from ..links.link import CANCELLED_MAX, EARLY_CANCEL_TIMEOUT
from ..links.sealed_calls import SealedCodec, SealedReplies, check_exposed, named_message
from ..transport import frames as wire
from .early_messages import EarlyMessage, EarlyMessages
from .forwarding import ForwardedMessage

if TYPE_CHECKING:
    from ..activation.cell import Cell
    from ..activation.host import Host
    from ..activation.placement.hosted_classes import HostedClass
    from ..links.authorization import AuthorizationGuard
    from ..links.calls import OutboundMessage
    from ..links.link import PeerLink
    from ..links.peers import PeerConnections
    from .router import Router

HAS_WAITED = -1
"""Replaces the view number of a message that must not wait for a view again."""

STRANGERS_MAX = 256
"""Maximum links to non-members that forwarded requests may create for their replies."""

TEXT_MAX = 1024
"""Maximum characters in an idempotency key, a trace id or an origin node id."""

CHAIN_ENTRY = ("class name", "key", "epoch", "turn")

_NAMES = frozenset({str})
_ASKS = frozenset({wire.REQUEST, wire.REQUEST_X})

RpcHandler = Callable[..., Awaitable[Any]]


class IncomingMessages:
    """Handles the received frames that the hot path in `PeerLink.receive` does not."""

    def __init__(self, node_id: str, host: Host, router: Router) -> None:
        """Create the handler. `peers`, `rpc_handlers`, `seals` and `guard` must be set before use."""
        self.node_id = node_id
        self.host = host
        self.router = router
        self._kinds = host.kinds
        self._routes = router.routes
        self.peers: PeerConnections
        self.rpc_handlers: dict[str, RpcHandler] = {}
        self.seals: SealedCodec
        self.guard: AuthorizationGuard
        self.early = EarlyMessages(host, self._place_early)
        self.forwarded = 0

    # ---- requests and tells ------------------------------------------------------------------------

    def message(self, link: PeerLink | None, kind: HostedClass, message: Message, frame: list[Any]) -> None:
        """Deliver or forward an ask or a tell. `link` is None if this node reroutes the message itself."""
        code = frame[0]
        args: list[Any]
        kwargs: dict[str, Any]
        chain: tuple[Any, ...] = ()
        if code == wire.REQUEST_X:
            _, number, _, key, ttl, version, (args, kwargs, links, trace, origin, hops, once) = frame
            chain = _chain_of(links) if links else ()
        elif code == wire.REQUEST:
            _, number, _, key, ttl, version, *args = frame
            kwargs, trace, origin, hops, once = {}, None, None, 0, None
        elif code == wire.TELL_X:
            _, _, key, version, (args, kwargs, ttl, trace, hops), *_ = frame
            number, origin, once = 0, None, None
        elif code == wire.TELL:
            _, _, key, version, *args = frame
            number, kwargs, ttl, trace, origin, hops, once = 0, {}, None, None, None, 0, None
        else:
            self.for_client(link, frame)
            return
        if type(args) is not list or type(kwargs) is not dict or (kwargs and not _NAMES.issuperset(map(type, kwargs))):
            raise CodecError("a message with malformed arguments")
        self._check(number, ttl, trace, origin, hops, once)
        if key not in kind.cells and not is_spawned(key):
            check_key(key)
        if message.function is None and (known := kind.message(message.name)) is not None:
            message = known
        sink = self._sink(link, origin, number) if code in _ASKS else None
        envelope = Envelope(message, args, kwargs or None, sink, number, math.inf, chain, trace)
        if sink is None and link is not None:
            envelope.teller = wire.teller_in(frame) or link.packed_peer
        if link is not None:
            kind.remote_messages += 1
        _stamp(envelope, link, ttl)
        self._place(link, kind, key, envelope, version, hops, once)

    def _check(self, number: Any, ttl: Any, trace: Any, origin: Any, hops: Any, once: Any) -> None:
        """Validate a message's header fields now, so that they cannot cause failures later.

        Raises:
            CodecError: If a field is invalid.
        """
        if not (
            type(number) is int
            and (ttl is None or type(ttl) is int)
            and type(hops) is int
            and (trace is None or (type(trace) is str and len(trace) <= TEXT_MAX))
            and (origin is None or (type(origin) is str and len(origin) <= TEXT_MAX))
            and (once is None or (type(once) is str and len(once) <= TEXT_MAX))
        ):
            raise CodecError("a message with an invalid number, timeout, trace, origin, hop count or idempotency key")
        is_stranger = origin is not None and origin != self.node_id and origin not in self.peers.links
        if is_stranger and len(self.peers.links) > len(self._kinds.members) + STRANGERS_MAX:
            # A few unknown origins may be members of a newer view. This many must be forged.
            raise CodecError(f"a message of node {origin!r:.100}, which is not a member")

    def _sink(self, link: PeerLink | None, origin: str | None, number: int) -> ErrorSink:
        """Return the sink for a request's reply. `origin` is the caller's node if the request was forwarded."""
        if origin is None and link is not None:
            return link
        if origin not in (None, self.node_id):
            return self.peers.link(origin)
        call = self.router.calls.get(number)
        if call is not None:
            call.link = None  # this node's own call came back, so the reply no longer depends on a peer
        return self.router.sink

    def asker(self, link: PeerLink, frame: list[Any]) -> ErrorSink:
        """Return the sink for errors about a request that is not delivered, which may have been forwarded."""
        if frame[0] not in (wire.REQUEST_X, wire.FOR_CLIENT):
            return link
        number, (_, _, _, trace, origin, hops, once) = frame[1], frame[6 if frame[0] == wire.REQUEST_X else 7]
        self._check(number, None, trace, origin, hops, once)
        return self._sink(link, origin, number)

    def for_client(self, link: PeerLink | None, frame: list[Any]) -> None:
        """Deliver or forward a call that a gateway makes for a client. `link` is None on the gateway itself."""
        _, number, class_name, method, key, ttl, version, (sealed, packed, is_told, trace, origin, hops, once) = frame
        if not (type(class_name) is type(method) is str and type(sealed) is type(packed) is bytes):
            raise CodecError("a client's call with malformed fields")
        self._check(number, ttl, trace, origin, hops, once)
        if not is_spawned(key):
            check_key(key)
        kind = self._kinds.named(class_name)
        message = kind.message(method) or named_message(class_name, method)
        sink = SealedReplies(self._sink(link, origin, number), message, packed, is_told, self.seals)
        if once is not None:
            sink.arguments = hashlib.sha256(sealed).digest()
        if is_told and sink.peer != self.node_id:
            sink.on_failure = partial(self._tell_failed, sink.peer, message, key)
        envelope = Envelope(message, sink=sink, number=number, trace=trace, sealed=sealed)
        if hops:
            self._routes.forwarded_calls.hold(envelope)
        if link is not None:
            kind.remote_messages += 1
        _stamp(envelope, link, ttl)
        self._place(link, kind, key, envelope, version, hops, once)

    def _tell_failed(self, gateway: str, message: Message, key: Any, error: BaseException) -> None:
        """Record a client's failed tell as a dead letter here, if its gateway has gone and cannot report it."""
        if gateway not in self._kinds.members:
            self.host.dead.record(message, key, error)

    def _unseal(self, envelope: Envelope, sealed: bytes, key: Any) -> None:
        """Check a client's call, and decode its arguments.

        Raises:
            NotAllowed: If the handler is not exposed to clients.
            CodecError: If the arguments cannot be decoded.
            CallError: If the message is a tell to a streaming handler.
        """
        message, sink = envelope.message, envelope.sink
        check_exposed(message, key)
        if message.streams and envelope.item_limit is None:
            raise CallError(f"{message.name} streams its reply: iterate over it", certainty=NOT_SENT)
        assert isinstance(sink, SealedReplies), "only a client's arguments are sealed"
        try:
            # A node's HTTP gateway has built these values already, and no validator may run twice.
            is_validated = sink.caller.signed_by == "http" and not sink.caller.key
            args, kwargs = self.seals.arguments(sealed, is_validated=is_validated)
        except CodecError as error:
            raise CodecError(f"the arguments could not be decoded on node {self.node_id}: {error}") from None
        if sink.arguments is not None:
            # Only now, when the bytes are known to be within bounds. An HTTP request is compared as it was sent.
            sink.arguments = digest_of(sealed) if sink.request is None else either(sink.arguments, sink.request)
        envelope.args, envelope.kwargs, envelope.sealed = args, kwargs or None, None

    def _place(
        self,
        link: PeerLink | None,
        kind: HostedClass,
        key: Any,
        envelope: Envelope,
        version: int,
        hops: int,
        once: str | None,
    ) -> None:
        """Deliver or forward a message, first locating a spawned actor that is not on this node."""
        if link is not None and link.cancelled and self.drop_if_cancelled(link, key, envelope):
            return
        if key not in kind.cells and is_spawned(key):
            self._routes.locator.seek(link, kind, key, envelope, hops, once)
            return
        self.place(link, kind, key, envelope, hops, once, version)

    def _place_early(self, early: EarlyMessage) -> None:
        link, kind, key, envelope, hops, once, _ = early
        if self.guard.review is not None:  # no round has seen the message here
            self.guard.review.begin()
        self._place(link, kind, key, envelope, HAS_WAITED, hops, once)

    def place(
        self,
        link: PeerLink | None,
        kind: HostedClass,
        key: Any,
        envelope: Envelope,
        hops: int,
        once: str | None,
        version: int = 0,
    ) -> None:
        """Deliver a message to its local cell, forward it to a keyed actor's owner, or refuse it."""
        message = envelope.message
        cell = kind.cells.get(key)
        try:
            kinds = self._kinds
            if cell is None and not is_spawned(key) and kinds.owner_or_none(kind, key) != self.node_id:
                if version != HAS_WAITED and hops < wire.MAX_HOPS and self.early.is_early(kind, key, version):
                    self.early.hold(EarlyMessage(link, kind, key, envelope, hops, once, version))
                    return
                kinds.owner(kind, key, None)  # raises if the actor has no owner
                if link is not None:
                    link.grant(message, key, 1)
                self.forwarded += 1
                self._routes.forward(kind, key, envelope, hops, once)
                return
            if message.function is None:
                raise self._unknown(kind, key, message)
            if envelope.sealed is not None:
                self._unseal(envelope, envelope.sealed, key)
            if cell is None:
                cell = self.host.activate(kind, key)
            is_direct = envelope.sink is link and version != HAS_WAITED and not hops and once is None
            if link is None:
                self._admit_own(cell, envelope, once)
            elif link.account.is_held:
                link.lend(envelope, key)
                self.host.admit(cell, envelope, once, link)
            elif is_direct:
                link.deliver(cell, envelope)
            else:
                self.host.admit(cell, envelope, once, link)
        except (CallError, CodecError, NotAllowed) as error:
            self.refuse(link, key, envelope, error)
        except (LookupError, TypeError, ValueError) as error:
            # Keep the connection: the peer may only have forwarded this from a client or a limited node.
            what = f"{message.name}: the message is malformed: {without_data(error)}"
            self.refuse(link, key, envelope, CodecError(what))

    def _admit_own(self, cell: Cell, envelope: Envelope, once: str | None) -> None:
        """Admit a message that came over no link. A client's tell waits for room in the mailbox."""
        call = self.router.calls.get(envelope.number) if envelope.sink == self.router.sink else None
        if call is not None and once is None and call.start_inline(cell, envelope):
            return
        accepted = None if call is None else call.accepted
        if accepted is None or accepted.done():
            must_follow = bool(cell.parked) and envelope.sink is not None  # an ask must not overtake those that wait
            self.host.admit(cell, envelope, once, may_wait=must_follow)
        elif self.host.admit(cell, envelope, once, accepted=accepted) is None and not accepted.done():
            accepted.set_result(None)

    def refuse(self, link: PeerLink | None, key: Any, envelope: Envelope, error: RingcastError) -> None:
        """Send `error` to the caller, or report a tell as a dead letter."""
        message = envelope.message
        if link is not None:
            link.grant(message, key, 1)
        if link is not None and envelope.sink is None:
            link.report_dropped(message, key, error)
        else:
            self.host.refuse(envelope, key, error)

    def _unknown(self, kind: HostedClass, key: Any, message: Message) -> CallError:
        if not kind.is_here:
            what = f"node {self.node_id}, which owns it, {kind.why_not_here}"
        else:
            what = f"{kind.name} has no message {message.name!r} on node {self.node_id}; is its code older there?"
        return Unreachable(
            f"{display(kind.name, key)}.{message.name}: {what}",
            certainty=NOT_SENT,
            actor=display(kind.name, key),
            method=message.name,
            node=self.node_id,
        )

    def place_again(self, outbound: OutboundMessage) -> None:
        """Reroute a message that was waiting to be forwarded to a node that is no longer a member."""
        assert isinstance(outbound, ForwardedMessage), "a link's backlog holds only forwarded messages"
        self._place(None, outbound.kind, outbound.key, outbound.envelope, 0, outbound.hops, outbound.once)

    def undeliverable(self, outbound: OutboundMessage, reason: str, certainty: Certainty = NOT_SENT) -> None:
        """Fail a message that cannot be forwarded."""
        assert isinstance(outbound, ForwardedMessage), "a link's backlog holds only forwarded messages"
        message = outbound.envelope.message
        name = display(outbound.kind.name, outbound.key)
        outbound.fail(Unreachable(f"{name}: {reason}", certainty=certainty, actor=name, method=message.name))

    # ---- cancels -------------------------------------------------------------------------------------

    def cancel(self, link: PeerLink, kind: HostedClass, message: Message, number: int, key: Any, expired: bool) -> None:
        """Cancel a peer's call. A call that has not arrived yet is dropped on arrival."""
        if self.host.cancel(kind, key, link, number, expired):
            return
        now = monotonic()
        self.forget_old_cancels(link, now)
        link.cancelled[number] = now + EARLY_CANCEL_TIMEOUT
        if len(link.cancelled) > CANCELLED_MAX:
            del link.cancelled[next(iter(link.cancelled))]

    def drop_if_cancelled(self, link: PeerLink | None, key: Any, envelope: Envelope) -> bool:
        """Drop a call that the peer cancelled before its delivery; return whether it did."""
        if link is None or not link.cancelled:
            return False
        message, sink, number = envelope.message, envelope.sink, envelope.number
        # A forwarded call carries the number that its origin gave it, which may equal one of the peer's own.
        if sink is None or sink.peer != link.peer or not self._was_cancelled(link, number):
            return False
        link.grant(message, key, 1)
        return True

    def _was_cancelled(self, link: PeerLink, number: int) -> bool:
        """Return whether the peer cancelled a call before its delivery, and forget that cancel."""
        now = monotonic()
        until = link.cancelled.pop(number, 0.0)
        self.forget_old_cancels(link, now)
        return until > now

    def forget_old_cancels(self, link: PeerLink, now: float) -> None:
        """Drop expired records of cancels. Most belong to calls that had already been answered."""
        for _ in range(min(len(link.cancelled), BUDGET // CHECK)):  # each later read continues
            oldest, until = next(iter(link.cancelled.items()))
            if until > now:
                return
            del link.cancelled[oldest]

    # ---- node to node --------------------------------------------------------------------------------

    def system(self, link: PeerLink, number: int, method: str, args: list[Any]) -> None:
        """Run a node-to-node call and send its reply."""
        run = self.rpc_handlers.get(method)
        if run is None:
            link.fail(
                number, CallError(f"node {self.node_id} does not support the operation {method!r}", certainty=NOT_SENT)
            )
            return

        if self.peers.is_removed(link):  # its supervisors have successors, whose children it must not stop
            why = f"node {self.node_id} takes no orders from node {link.peer}, which the cluster has removed"
            link.fail(number, Unreachable(why, certainty=NOT_SENT, node=self.node_id))
            return

        async def answer() -> None:
            try:
                value = await run(*args)
            except Exception as error:
                link.fail(number, error)
            else:
                link.reply(number, value)

        self.host.background(answer())


def _stamp(envelope: Envelope, link: PeerLink | None, ttl: int | None) -> None:
    """Give a message that has just arrived its weight, and the time limit of `ttl` milliseconds."""
    if link is not None:
        envelope.weight = link.weigh()
    if ttl is not None:
        envelope.deadline = monotonic() + ttl * 0.001
        if envelope.message.streams:
            envelope.item_limit = ttl * 0.001


def _chain_of(entries: Any) -> tuple[Any, ...]:
    """Return a received call chain, or raise `CodecError`."""
    chain: tuple[tuple[Any, ...], ...] = tuple(map(tuple, entries))
    if any(len(entry) != len(CHAIN_ENTRY) or not isinstance(entry[0], str) for entry in chain):
        raise CodecError("a message with a malformed call chain")
    return chain
