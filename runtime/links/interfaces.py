"""The interfaces through which a link calls the layer above it. `routing` implements them, and has the details."""

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    import asyncio

    from ringcast.errors import Certainty

    from ...actors.messages import Message
    from ...discovery.lease_gate import Gate
    from ..activation.host import Host
    from ..activation.host_services import HostServices
    from ..activation.messages.envelope import ErrorReplyTarget
    from ..activation.placement.hosted_classes import HostedClass
    from ..activation.placement.lease import LeaseWatch
    from ..flow.in_flight import InFlight
    from .authorization import AuthorizationGuard
    from .calls import OutboundMessage, OutstandingCall
    from .link import PeerLink
    from .route import Route
    from .sealed_calls import SealedCodec


class RouteTablePort(Protocol):
    """The routes of a node."""

    view_number: int
    """The number of the node's current view of the cluster, which each message carries."""


class RouteSenderPort(Protocol):
    """Holds outgoing messages in their routes until their link can take them."""

    def hold(self, link: PeerLink) -> None:
        """Queue new messages to a peer, because it is under backpressure or may be gone."""
        ...

    def release(self, link: PeerLink) -> None:
        """Send what a link now takes of its queued messages: it is connected, or its backpressure has eased."""
        ...

    def renew_credit(self, link: PeerLink) -> None:
        """Give a link's routes their whole credit, because it has dropped messages that the peer will never grant."""
        ...

    def granted(self, class_name: str, key: Any, node: str | None, link: PeerLink, count: int) -> None:
        """Take the credit for `count` messages that a peer has returned. `node` is the node of a spawned actor."""
        ...

    def bulk_sent(self, route: Route, link: PeerLink) -> None:
        """Send the messages that were queued behind a large message, which has been sent in full."""
        ...


class RecoveryPort(Protocol):
    """Resends or fails the calls whose replies will not come."""

    def link_down(self, link: PeerLink, why: str) -> None:
        """Resend or fail the calls that were outstanding on a connection which has closed."""
        ...

    def moved(self, number: int, node: str, view: int) -> None:
        """Record that a peer has forwarded the call `number` to `node`, under the view numbered `view`."""
        ...

    def peer_gone(self, link: PeerLink) -> None:
        """Resend or fail the calls that were forwarded to a member which was removed while it was not connected."""
        ...


class LinkRouterPort(Protocol):
    """The sending side of a node or client: its outstanding calls, its routes and its limits."""

    calls: dict[int, OutstandingCall]
    gate: Gate
    host: HostServices
    in_flight: InFlight
    link_in_flight_bytes: int
    loop: asyncio.AbstractEventLoop
    lease_watch: LeaseWatch

    @property
    def routes(self) -> RouteTablePort:
        """The routes to actors."""
        ...

    @property
    def sender(self) -> RouteSenderPort:
        """The queues and the credit of those routes."""
        ...

    @property
    def recovery(self) -> RecoveryPort:
        """Handles the calls of lost connections."""
        ...


class IncomingPort(Protocol):
    """Handles the frames that a link does not deliver to a mailbox or an outstanding call by itself."""

    guard: AuthorizationGuard
    host: Host
    seals: SealedCodec

    def message(
        self,
        link: PeerLink | None,
        actor_class: HostedClass,
        message: Message,
        frame: list[Any],
        *,
        is_decoded: bool = True,
    ) -> None:
        """Deliver or forward an ask or a tell. `link` is None if it comes from this node."""
        ...

    def for_client(self, link: PeerLink | None, frame: list[Any]) -> None:
        """Deliver or forward a call that a gateway makes for a client. `link` is None on the gateway itself."""
        ...

    def node_call(self, link: PeerLink, number: int, method: str, args: list[Any]) -> None:
        """Run a peer's RPC and send its reply."""
        ...

    def cancel(
        self, link: PeerLink, actor_class: HostedClass, message: Message, number: int, key: Any, expired: bool
    ) -> None:
        """Cancel a peer's call. A call that has not arrived yet is dropped on arrival."""
        ...

    def asker(self, link: PeerLink, frame: list[Any]) -> ErrorReplyTarget:
        """Return where to send an error about a request that is not delivered: to the caller, not to a forwarder."""
        ...

    def forget_old_cancels(self, link: PeerLink, now: float) -> None:
        """Drop the remembered cancellations that have expired."""
        ...

    def place_again(self, outbound: OutboundMessage) -> None:
        """Find a new owner for a message that was waiting to be forwarded to a node which is no longer a member."""
        ...

    def undeliverable(self, outbound: OutboundMessage, reason: str, certainty: Certainty = ...) -> None:
        """Fail a message that cannot be forwarded."""
        ...
