"""`Route`: the link that leads from this node to one actor, its credit, and the messages that wait for credit."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Any, Final

from ...actors.ref import display
from ..flow.remote_load import RemoteLoad
from .calls import Parcel

if TYPE_CHECKING:
    from ..activation.kinds import Kind
    from .link import Link


NOTHING: Final[deque[Parcel]] = deque(maxlen=0)
"""What waits in a route in which nothing has waited yet: a deque of its own takes more than the rest of it."""


class Route:
    """This node's way to one actor."""

    __slots__ = (
        "credit",
        "crowd",
        "held",
        "kept",
        "key",
        "kind",
        "link",
        "node",
        "strain",
        "used",
        "version",
        "waiting",
    )

    def __init__(self, kind: Kind, key: Any, node: str | None) -> None:
        """Aim at nothing yet."""
        self.kind = kind
        self.key = key
        self.node = node
        self.version = 0
        self.link: Link | None = None
        self.credit = 0
        self.kept = 0
        """Credit that is set aside: new messages to the node are held back, or the actor is under strain."""
        self.held = 0
        """Large messages under way; later ones wait so that none overtakes."""
        self.waiting: deque[Parcel] = NOTHING
        """Messages that wait to be sent; `wait` puts them there."""
        self.used = 0.0
        self.strain: RemoteLoad | None = None
        """What is seen of an actor that lets limits pass; None for others."""
        self.crowd: RemoteLoad | None = None
        """The same of told messages that wait for room."""

    def wait(self, parcel: Parcel) -> None:
        """Put a message behind the others."""
        if self.waiting is NOTHING:
            self.waiting = deque()
        self.waiting.append(parcel)

    @property
    def name(self) -> str:
        """The actor's name for people."""
        return display(self.kind.name, self.key)
