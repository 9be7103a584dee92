"""A route: the link that leads from this node to one actor, its credit, and the messages that wait to be sent.

`routing.routes` resolves routes, and `routing.route_sender` sends their messages.
"""

from collections import deque
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from ...actors.ref import display
from ..flow.remote_load import RemoteLoad
from .calls import OutboundMessage

if TYPE_CHECKING:
    from ..activation.placement.hosted_classes import HostedClass
    from .link import PeerLink


NO_MESSAGES: Final[deque[OutboundMessage]] = deque(maxlen=0)
"""The shared empty queue of routes that have not queued anything. A deque is larger than the rest of a route."""


class Route:
    """This node's sending state for one actor.

    Attributes:
        actor_class: The actor's class.
        key: The actor's key.
        node: For a spawned actor, the node on which its ref last saw it. None for a keyed actor.
        version: The version of the route table at which `link` was resolved. With any other, the route is stale.
        link: The link to the actor's node, or None if that is this node.
        credit: How many messages may be sent without further checks.
        hidden_credit: The credit while each message needs checks: the link is down, under backpressure or waiting for
            a ping, or the actor is overloaded. `credit` is then 0.
        blockers: The number of large messages in transfer, plus 1 while the actor's former node still forwards
            earlier messages. Later messages wait for these, which they would otherwise overtake.
        waiting: The queued messages, oldest first. Add to it only with `enqueue`.
        has_nested: Whether the queue may hold messages that running turns have sent.
        last_used: The monotonic time at which the route was last resolved.
        ask_load: The load estimate for asks while the actor is overloaded, otherwise None.
        tell_load: The load estimate for tells while they wait long for mailbox space, otherwise None.
        late_until: The monotonic time until which backpressure is known to make the route's calls late.
    """

    __slots__ = (
        "actor_class",
        "ask_load",
        "blockers",
        "credit",
        "has_nested",
        "hidden_credit",
        "key",
        "last_used",
        "late_until",
        "link",
        "node",
        "tell_load",
        "version",
        "waiting",
        "why_unplaced",
    )

    UNRESOLVED: Final = 0
    """The version of a new route."""

    STALE: Final = -1
    """The version of a route that must be resolved again, although the table's version has not changed."""

    def __init__(self, actor_class: HostedClass, key: Any, node: str | None) -> None:
        self.actor_class = actor_class
        self.key = key
        self.node = node
        self.version: int = Route.UNRESOLVED
        self.link: PeerLink | None = None
        self.credit = 0
        self.hidden_credit = 0
        self.blockers = 0
        self.why_unplaced: str | None = None
        """Why its spawned actor has no node, if that is known. It is only for errors."""
        self.waiting: deque[OutboundMessage] = NO_MESSAGES
        self.has_nested = False
        self.last_used = 0.0
        self.ask_load: RemoteLoad | None = None
        self.tell_load: RemoteLoad | None = None
        self.late_until = 0.0

    @property
    def name(self) -> str:
        """The actor's name as errors and logs show it."""
        return display(self.actor_class.name, self.key)

    # ---- the link ----------------------------------------------------------------------------------

    def move_to(self, link: PeerLink | None) -> None:
        """Lead over another link, or to this node, without any credit so far. Queued messages stay."""
        self.detach()
        self.link = link
        self.credit = 0
        self.hidden_credit = 0
        self.blockers = 0
        self.ask_load = None
        self.tell_load = None
        self.late_until = 0.0
        if link is not None:
            link.routes[self] = None

    def detach(self) -> None:
        """Remove the route from its link's lists of routes."""
        if self.link is not None:
            self.link.routes.pop(self, None)
            self.link.open_routes.pop(self, None)

    def hide_credit(self) -> None:
        """Close the router's fast path, so that each new message goes through the queue."""
        self.hidden_credit += self.credit
        self.credit = 0

    @property
    def is_waiting_for_ping(self) -> bool:
        """Whether queued messages wait for a sign of life from the peer, rather than for room in the mailbox.

        A call that times out in the queue asks this, so that its error names the right cause.
        """
        link = self.link
        if link is None:
            return False
        # A *silent* peer is suspected to be gone, and all of its routes are held until it is heard again. A *ping* is
        # routine before an ask to a peer that was not heard lately. It may be under way for another route, so it only
        # counts if this route has credit and is not under backpressure, and would be sending otherwise.
        return link.is_silent or (link.is_pinged and self.hidden_credit > 0 and not link.is_held)

    # ---- messages ----------------------------------------------------------------------------------

    def send_now(self, outbound: OutboundMessage) -> bool:
        """Send a small message if there is credit and nothing is ahead of it; return whether it was sent."""
        link = self.link
        if self.credit <= 0 or self.blockers or self.waiting or link is None or not link.is_up:
            return False
        if outbound.buffers or len(outbound.frame) >= link.small_bytes:
            return False
        self.credit -= 1
        outbound.is_sent = True
        link.send(outbound.message, outbound.frame)
        return True

    def enqueue(self, outbound: OutboundMessage) -> None:
        """Append a message to the queue."""
        if self.waiting is NO_MESSAGES:
            self.waiting = deque()
        self.waiting.append(outbound)

    def take_waiting(self) -> deque[OutboundMessage]:
        """Remove and return all queued messages."""
        waiting = self.waiting
        self.waiting = NO_MESSAGES
        return waiting

    def put_nested_first(self) -> None:
        """Move the messages of running turns to the front, in order, so that one search finds them all."""
        ordered = sorted(self.waiting, key=attrgetter("is_nested"), reverse=True)  # the sort is stable
        self.waiting.clear()
        self.waiting.extend(ordered)
        self.has_nested = bool(ordered) and ordered[0].is_nested
