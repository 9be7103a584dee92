"""Holds messages that were sent under a view which this node has not installed yet.

They are placed in the same step of the event loop that installs the view. Any later, and a message that arrives in
between would overtake them.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.clock import monotonic
from ringcast.errors import NodeStopped

from ...actors.ref import display
from ..activation.messages.envelope import Envelope
from ..activation.messages.mailbox import charge, uncharge

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..activation.placement.hosted_classes import HostedClass
    from ..links.link import PeerLink

HOLD = 0.25
"""Seconds a message waits for the newer view that its sender has."""

HOLD_FIRST = 2.0
"""Seconds a message waits on a node that has no view yet: other members may learn of a joining node before it does."""

RESOLUTION = 0.001
"""Seconds within which overdue messages share one wake-up."""


class EarlyMessage(NamedTuple):
    """A received message, with its hop count, its idempotency key and the number of its sender's view."""

    link: PeerLink | None
    kind: HostedClass
    key: Any
    envelope: Envelope
    hops: int
    once: str | None
    view: int


class EarlyMessages:
    """The messages that wait on one node for a view, oldest first."""

    def __init__(self, host: HostServices, place: Callable[[EarlyMessage], None]) -> None:
        """Start empty. `place` gets each message when its view has come or its time is up."""
        self._host, self._place = host, place
        self._held: deque[tuple[float, EarlyMessage]] = deque()
        self._is_timed = False

    def is_early(self, kind: HostedClass, key: Any, view: int) -> bool:
        """Return whether a keyed actor is not this node's, but a view that is on its way may assign it here."""
        host, kinds = self._host, self._host.kinds
        return (view > host.view_number or kinds.is_about_to_host(kind)) and kinds.owner_or_none(
            kind, key
        ) != host.node_id

    def hold(self, early: EarlyMessage) -> None:
        """Keep a message until it is no longer early, or its time is up."""
        charge(early.envelope)
        self._held.append((monotonic() + (HOLD_FIRST if self._host.kinds.view is None else HOLD), early))
        if not self._is_timed:
            self._is_timed = True
            self._host.background(self._release_overdue())

    def view_changed(self) -> None:
        """Place the messages that are no longer early."""
        held, self._held = self._held, deque()
        latest = monotonic() + HOLD
        for until, early in held:
            if self.is_early(early.kind, early.key, early.view):
                self._held.append((min(until, latest), early))
            else:
                self._release(early)

    async def _release_overdue(self) -> None:
        try:
            with contextlib.suppress(NodeStopped):
                while self._held:
                    until = self._held[0][0]
                    if (left := until - monotonic()) > 0:
                        await self._host.wait_for_view(max(left, RESOLUTION))
                    else:
                        self._release(self._held.popleft()[1])
        finally:  # if the node has stopped, placing a message tells its caller
            self._is_timed = False
            while self._held:
                self._release(self._held.popleft()[1])

    def _release(self, early: EarlyMessage) -> None:
        uncharge(early.envelope)
        try:
            self._place(early)
        except Exception:  # one bad message must not block later ones, or the view
            self._host.log.exception("a message could not be delivered", actor=display(early.kind.name, early.key))
