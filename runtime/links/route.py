"""`Route`: the link that leads from this node to one actor, its credit, and the messages that wait for credit."""

from __future__ import annotations

from collections import deque
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from ...actors.ref import display
from ..flow.remote_load import RemoteLoad
from .calls import OutboundMessage

if TYPE_CHECKING:
    from ..activation.placement.hosted_classes import HostedClass
    from .link import PeerLink


NOTHING: Final[deque[OutboundMessage]] = deque(maxlen=0)
"""The shared empty queue of routes that have not queued anything. A deque is larger than the rest of a route."""


class Route:
    """This node's sending state for one actor."""

    __slots__ = (
        "ask_load",
        "blockers",
        "credit",
        "has_nested",
        "hidden_credit",
        "key",
        "kind",
        "last_used",
        "link",
        "node",
        "tell_load",
        "version",
        "waiting",
    )

    def __init__(self, kind: HostedClass, key: Any, node: str | None) -> None:
        """Create an unresolved route."""
        self.kind = kind
        self.key = key
        self.node = node
        self.version = 0
        self.link: PeerLink | None = None
        self.credit = 0
        self.hidden_credit = 0
        """Credit hidden from the fast path since the link was down or held back, or the actor is overloaded."""
        self.blockers = 0
        """The number of large messages in transfer, plus 1 while a former node drains. Later messages wait for them."""
        self.waiting: deque[OutboundMessage] = NOTHING
        """Queued messages. Add to it only with `wait`."""
        self.has_nested = False
        """Whether the queue may hold messages of running turns."""
        self.last_used = 0.0
        self.ask_load: RemoteLoad | None = None
        """The load estimate for asks while the actor is overloaded, otherwise None."""
        self.tell_load: RemoteLoad | None = None
        """The load estimate for tells while they wait long for mailbox space, otherwise None."""

    def send_now(self, outbound: OutboundMessage) -> bool:
        """Send a small message if there is credit and nothing is ahead of it; return whether it was sent."""
        link = self.link
        if self.credit <= 0 or self.blockers or self.waiting or outbound.buffers or link is None or not link.is_up:
            return False
        if len(outbound.frame) >= link.small_bytes:
            return False
        self.credit -= 1
        outbound.is_sent = True
        link.send(outbound.message, outbound.frame)
        return True

    def wait(self, outbound: OutboundMessage) -> None:
        """Append a message to the queue."""
        if self.waiting is NOTHING:
            self.waiting = deque()
        self.waiting.append(outbound)

    def put_nested_first(self) -> None:
        """Move the messages of running turns to the front, in order, so that one search finds them all."""
        ordered = sorted(self.waiting, key=attrgetter("is_nested"), reverse=True)
        self.waiting.clear()
        self.waiting.extend(ordered)
        self.has_nested = bool(ordered) and ordered[0].is_nested

    @property
    def name(self) -> str:
        """The actor's display name."""
        return display(self.kind.name, self.key)
