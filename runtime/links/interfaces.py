"""The interfaces through which a link reaches the floor above it; `routing` implements them."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Protocol

if TYPE_CHECKING:
    import asyncio

    from ...actors.messages import Message
    from ...discovery.lease_gate import Gate
    from ..activation.envelope import ErrorSink
    from ..activation.host import Host
    from ..activation.kinds import Kind
    from ..activation.lease import LeaseWatch
    from ..flow.in_flight import InFlight
    from .authorization import Guard
    from .calls import Call, Parcel
    from .link import Link
    from .route import Route
    from .sealed_calls import Seals


class Routes(Protocol):
    """The routes of a node, which hold outgoing messages until their link can take them."""

    def link_up(self, link: Link) -> None:
        """A peer is connected: what waited for it is sent."""
        ...

    def link_down(self, link: Link, why: str) -> None:
        """A connection has ended: calls under way on it have an unknown fate."""
        ...

    def hold(self, link: Link) -> None:
        """Let new messages to a node wait: it has too many that wait there, or the line to it is full."""
        ...

    def lend(self, link: Link) -> None:
        """Send what may be lent: the line to a node that holds was full, and is not any more."""
        ...

    def release(self, link: Link) -> None:
        """Send them again."""
        ...

    def granted(self, kind_name: str, key: Any, node: str | None, link: Link, count: int) -> None:
        """A peer has found room for `count` messages to an actor; `node` is where a spawned one runs."""
        ...

    def moved(self, number: int, node: str, view: int) -> None:
        """A call of ours was forwarded under a view: its answer now depends on another node."""
        ...

    def bulk_sent(self, route: Route, link: Link) -> None:
        """A large message has left whole: those behind it may follow."""
        ...

    def peer_gone(self, link: Link) -> None:
        """A member is gone to which this node was not connected: calls may have been sent on to it by others."""
        ...


class Router(Protocol):
    """The sending side of a node or client: its pending calls, its routes and its limits."""

    calls: dict[int, Call]
    gate: Gate
    host: Host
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

    guard: Guard
    host: Host
    seals: Seals

    def message(self, link: Link | None, kind: Kind, message: Message, frame: list[Any]) -> None:
        """Take in a request or a told message; without a link, one of this node's own that came back."""
        ...

    def for_client(self, link: Link | None, frame: list[Any]) -> None:
        """Take in a call that a gateway makes for a client; without a link, this node is the gateway."""
        ...

    def system(self, link: Link, number: int, verb: str, args: list[Any]) -> None:
        """Carry out what another node asks of this one."""
        ...

    def cancel(self, link: Link, kind: Kind, message: Message, number: int, key: Any, expired: bool) -> None:
        """Cancel a call of the peer; if it has not come yet, it will be dropped when it does."""
        ...

    def pull(self, link: Link, number: int, count: int) -> None:
        """The reader of a stream has room for more."""
        ...

    def lost(self, kind: Kind, message: Message, key: Any, reason: str) -> None:
        """A told message of ours was dropped by the peer."""
        ...

    def streamed(self, link: Link, call: Call) -> None:
        """An ask of ours is answered by a stream: its class is not imported here, so its ref did not know."""
        ...

    def blamed(self, call: Call, error: BaseException) -> BaseException:
        """Fill in what an error that came back does not know: whom the caller had asked."""
        ...

    def asker(self, link: Link, frame: list[Any]) -> ErrorSink:
        """Return who has asked what came over a link and cannot be taken in: another node may have sent it on."""
        ...

    def link_lost(self, link: Link) -> None:
        """A peer is not connected any more: its streams have no reader."""
        ...

    def forget_old_cancels(self, link: Link, now: float) -> None:
        """Forget the oldest: most were too late for an answer."""
        ...

    def place_again(self, parcel: Parcel) -> None:
        """Place a message anew that was to be sent on to a node which is a member no more."""
        ...

    def undeliverable(self, parcel: Parcel, reason: str) -> None:
        """A message that was to be sent on has nowhere to go."""
        ...
