"""Holds messages that were sent under a view of the cluster which this node has not installed yet.

Such a message is *early*: by this node's view its actor lives elsewhere, but the sender knows better. Forwarding it
would send it to the former owner. So it waits a moment for the view, and is forwarded only if that does not come.

With ``split_brain="continue"``, a message to a durable actor also waits if the actor lives here. The view may bring a
node from another side of a split, and the actor must then check its row before it answers; see `durable.reunion`.

The held messages are delivered in the same step of the event loop that installs the view. Any later, and a message that
arrives in between would overtake them.
"""

import contextlib
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast._timing.clock import monotonic
from ringcast.errors import CallError, NodeStopped

from ...actors.ref import display
from ...discovery.features import CONTINUES
from ..activation.messages.envelope import Envelope
from ..activation.messages.mailbox import charge, uncharge

if TYPE_CHECKING:
    from ..activation.host_services import HostServices
    from ..activation.placement.hosted_classes import HostedClass
    from ..links.link import PeerLink

HOLD = 0.25
"""Seconds a message waits for the newer view that its sender has."""

HOLD_FIRST = 2.0
"""Seconds a message waits after a split, or on a node without a view, which others may know before it has one."""

RESOLUTION = 0.001
"""Seconds within which overdue messages share one wake-up."""


class EarlyMessage(NamedTuple):
    """A received message, with all that is needed to deliver or forward it later.

    Attributes:
        link: The link over which it came, or None if it comes from this node.
        actor_class: The actor's class.
        key: The actor's key.
        envelope: The message.
        hops: How often it has been forwarded.
        idempotency_key: The call's idempotency key, if any.
        view: The number of its sender's view.
    """

    link: PeerLink | None
    actor_class: HostedClass
    key: Any
    envelope: Envelope
    hops: int
    idempotency_key: str | None
    view: int


class _Held(NamedTuple):
    until: float
    message: EarlyMessage


class EarlyMessages:
    """The messages that wait on one node for a view, oldest first."""

    def __init__(self, host: HostServices, place: Callable[[EarlyMessage], None]) -> None:
        """Create the queue. `place` delivers or forwards a message when its view has come or its time is up."""
        self._host = host
        self._place = place
        self._held: deque[_Held] = deque()
        self._has_timer_task = False

    def is_early(self, actor_class: HostedClass, key: Any, view: int) -> bool:
        """Return whether a keyed actor is not this node's, but a view that is on its way may assign it here.

        A view is on its way if the sender's, numbered `view`, is newer, or if this node has just announced the class.
        """
        classes = self._host.classes
        is_view_expected = view > self._host.view_number or classes.is_about_to_host(actor_class)
        return is_view_expected and classes.owner_or_none(actor_class, key) != self._host.node_id

    def may_follow_split(self, actor_class: HostedClass, view: int) -> bool:
        """Return whether a durable actor may be out of date in a way that only the sender's newer view would show."""
        if view <= self._host.view_number or not actor_class.is_durable:
            return False
        return any(CONTINUES in member.features for member in self._host.members.values())

    def hold(self, early: EarlyMessage) -> None:
        """Keep a message until it is no longer early, or its time is up."""
        charge(early.envelope)  # its bytes count towards the sender's backpressure, as they would in a mailbox
        needs_view = self._host.view is None or self.may_follow_split(early.actor_class, early.view)
        seconds = HOLD_FIRST if needs_view else HOLD
        self._held.append(_Held(monotonic() + seconds, early))
        if not self._has_timer_task:
            self._has_timer_task = True
            self._host.background(self._release_overdue())

    def view_changed(self) -> None:
        """Deliver or forward the messages that are no longer early."""
        held = self._held
        self._held = deque()
        latest = monotonic() + HOLD  # the node has a view now, so the longer `HOLD_FIRST` no longer applies
        for until, early in held:
            if self.may_follow_split(early.actor_class, early.view):
                self._held.append(_Held(until, early))
            elif self.is_early(early.actor_class, early.key, early.view):
                self._held.append(_Held(min(until, latest), early))
            else:
                self._release(early)

    async def _release_overdue(self) -> None:
        """Release each message when its time is up, until none is held."""
        try:
            with contextlib.suppress(NodeStopped):
                while self._held:
                    seconds_left = self._held[0].until - monotonic()
                    if seconds_left > 0:
                        await self._host.wait_for_view(max(seconds_left, RESOLUTION))
                    else:
                        self._release(self._held.popleft().message)
        finally:
            # Messages are left only if the node has stopped. Placing them tells their callers so.
            self._has_timer_task = False
            while self._held:
                self._release(self._held.popleft().message)

    def _release(self, early: EarlyMessage) -> None:
        """Stop holding a message, and have it delivered or forwarded."""
        uncharge(early.envelope)
        try:
            self._place(early)
        except Exception as error:  # one bad message must not block later ones, or the view
            actor = display(early.actor_class.name, early.key)
            method = early.envelope.message.name
            self._host.log.exception("a message could not be delivered", actor=actor)
            what = f"{actor}.{method} was lost during a change of membership: {error!r:.1000}; "
            advice = "send it again if it is safe to run twice"
            self._host.refuse(early.envelope, early.key, CallError(what + advice, actor=actor, method=method))
