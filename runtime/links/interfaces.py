"""The interfaces through which a link calls the layer above it. `routing` implements them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    import asyncio

    from ringcast.errors import Certainty

    from ...actors.messages import Message
    from ...discovery.lease_gate import Gate
    from ..activation.host import Host
    from ..activation.host_services import HostServices
    from ..activation.messages.envelope import ErrorSink
    from ..activation.placement.hosted_classes import HostedClass
    from ..activation.placement.lease import LeaseWatch
    from ..flow.in_flight import InFlight
    from .authorization import AuthorizationGuard
    from .calls import OutboundMessage, OutstandingCall
    from .link import PeerLink
    from .route import Route
    from .sealed_calls import SealedCodec


class Routes(Protocol):
    """The routes of a node, which hold outgoing messages until their link can take them."""

    view_number: int
    ping_after: float

    def link_down(self, link: PeerLink, why: str) -> None:
        """Resend or fail the calls that were pending on a closed connection."""
        ...

    def hold(self, link: PeerLink) -> None:
        """Queue new messages to a peer, because its mailboxes or the connection's send buffer are full."""
        ...

    def release(self, link: PeerLink) -> None:
        """Send what a link now takes of its queued messages: it is connected, or its backpressure has eased."""
        ...

    def renew_credit(self, link: PeerLink) -> None:
        """Give a link's routes whole windows, because it has dropped messages that the peer will never grant."""
        ...

    def granted(self, kind_name: str, key: Any, node: str | None, link: PeerLink, count: int) -> None:
        """Add credit for `count` messages to an actor's route. `node` is the node of a spawned actor."""
        ...

    def moved(self, number: int, node: str, view: int) -> None:
        """Record that a peer forwarded a pending call to `node` under view number `view`."""
        ...

    def bulk_sent(self, route: Route, link: PeerLink) -> None:
        """Send the messages that were queued behind a large message."""
        ...

    def peer_gone(self, link: PeerLink) -> None:
        """Resend or fail the calls that were forwarded to a removed member that was not connected."""
        ...


class Router(Protocol):
    """The sending side of a node or client: its pending calls, its routes and its limits."""

    calls: dict[int, OutstandingCall]
    gate: Gate
    host: HostServices
    in_flight: InFlight
    link_in_flight_bytes: int
    loop: asyncio.AbstractEventLoop
    lease_watch: LeaseWatch

    @property
    def routes(self) -> Routes:
        """The routes to actors."""
        ...


class Incoming(Protocol):
    """Handles the frames that a link does not deliver to a mailbox or a pending call by itself."""

    guard: AuthorizationGuard
    host: Host
    seals: SealedCodec

    def message(self, link: PeerLink | None, kind: HostedClass, message: Message, frame: list[Any]) -> None:
        """Deliver or forward an ask or a tell. `link` is None if this node reroutes the message itself."""
        ...

    def for_client(self, link: PeerLink | None, frame: list[Any]) -> None:
        """Deliver or forward a call that a gateway makes for a client. `link` is None on the gateway itself."""
        ...

    def system(self, link: PeerLink, number: int, method: str, args: list[Any]) -> None:
        """Run a node-to-node call and send its reply."""
        ...

    def cancel(self, link: PeerLink, kind: HostedClass, message: Message, number: int, key: Any, expired: bool) -> None:
        """Cancel a peer's call. A call that has not arrived yet is dropped on arrival."""
        ...

    def asker(self, link: PeerLink, frame: list[Any]) -> ErrorSink:
        """Return the sink for errors about a request that is not delivered, which may have been forwarded."""
        ...

    def forget_old_cancels(self, link: PeerLink, now: float) -> None:
        """Drop expired records of cancels. Most belong to calls that had already been answered."""
        ...

    def place_again(self, outbound: OutboundMessage) -> None:
        """Reroute a message that was waiting to be forwarded to a node that is no longer a member."""
        ...

    def undeliverable(self, outbound: OutboundMessage, reason: str, certainty: Certainty = ...) -> None:
        """Fail a message that cannot be forwarded."""
        ...
