"""Keeps the messages that were on their way to the last host of a class when a deployment restarted it.

New messages wait in their routes. But those that were sent, or were in a mailbox already, are on a node that is about
to end. It forwards each to a *keeper*: a member that stays, if possible the caller's own node. The keeper passes them
on when the class has a host again, or refuses them once it is no longer expected back.
"""

import contextlib
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple

from ringcast.errors import NOT_SENT, NodeStopped, Unreachable

from ...actors.ref import display
from ...discovery.features import UNLIMITED

if TYPE_CHECKING:
    from ...discovery.member import Member
    from ..activation.host_services import HostServices
    from ..activation.messages.envelope import Envelope, ReplyTarget
    from ..activation.placement.hosted_classes import HostedClass

LOOK_EVERY = 1.0
"""Seconds between the checks whether a class is still expected back."""


class KeptMessage(NamedTuple):
    """A message, with all that is needed to deliver or forward it later."""

    actor_class: HostedClass
    key: Any
    envelope: Envelope
    idempotency_key: str | None


class KeptMessages:
    """The messages that wait on one node for the return of their class, oldest first."""

    def __init__(self, host: HostServices, place: Callable[[KeptMessage], None]) -> None:
        """`place` delivers, forwards or refuses a message whose wait is over."""
        self._host = host
        self._place = place
        self._kept: dict[HostedClass, dict[object, KeptMessage]] = {}
        """By class. An ask is found by its caller's node and its number."""
        self._is_watching = False

    def __iter__(self) -> Iterator[KeptMessage]:
        """Yield the kept messages."""
        for messages in self._kept.values():
            yield from messages.values()

    def must_keep(self, actor_class: HostedClass) -> bool:
        """Return whether a class is expected back, and this node stays to see that."""
        classes = self._host.classes
        return classes.is_expected_back(actor_class) and not classes.owners(actor_class)

    def keeper_for(self, actor_class: HostedClass, envelope: Envelope) -> str | None:
        """Return the member that is to keep a message which this leaving node cannot. None if it must be refused."""
        host = self._host
        if not host.classes.may_be_restarting(actor_class.name):
            return None
        able = [member for member in host.other_members() if _can_keep(member)]
        if envelope.reply_to is not None:
            caller = host.members.get(envelope.reply_to.peer)
            if caller is None or caller.leaving:  # Nobody would be there for the reply.
                return None
            if caller in able:
                return caller.id
        # Any other may be a limited node that lies, and must not see the messages of others.
        trusted = [member for member in able if member.has_secret]
        return min(trusted, key=lambda member: member.seniority).id if trusted else None

    def keep(self, message: KeptMessage) -> None:
        """Keep a message for as long as `must_keep` its class."""
        envelope = message.envelope
        name = object() if envelope.reply_to is None else (envelope.reply_to.peer, envelope.number)
        self._kept.setdefault(message.actor_class, {})[name] = message
        if not self._is_watching:
            self._is_watching = True
            self._host.background(self._watch())

    def cancel(self, asker: ReplyTarget, number: int, expired: bool) -> bool:
        """Drop an ask, and return whether it was kept here. If it has `expired`, its caller is told why."""
        for messages in self._kept.values():
            if (message := messages.pop((asker.peer, number), None)) is not None:
                if expired:
                    self._refuse(message, "it has not come back within the call's time limit; see `ringcast status`")
                return True
        return False

    def release_due(self) -> None:
        """Place the messages whose class is back or is no longer expected."""
        for actor_class in [one for one in self._kept if not self.must_keep(one)]:
            for message in self._kept.pop(actor_class).values():
                self._place(message)

    async def _watch(self) -> None:
        """End the wait for a class that does not return, which no view would."""
        try:
            with contextlib.suppress(NodeStopped):
                while self._kept:
                    await self._host.wait_for_view(LOOK_EVERY)
                    self.release_due()
        finally:
            self._is_watching = False
            for message in list(self):  # Some are left only if this node has stopped.
                self._refuse(message, f"node {self._host.node_id} has stopped while it kept the message")
            self._kept.clear()

    def _refuse(self, message: KeptMessage, why: str) -> None:
        actor = display(message.actor_class.name, message.key)
        method = message.envelope.message.name
        what = f"{actor}.{method} was not begun: the only host of its class has left, and {why}"
        self._host.refuse(
            message.envelope, message.key, Unreachable(what, certainty=NOT_SENT, actor=actor, method=method)
        )


def _can_keep(member: Member) -> bool:
    return not member.leaving and UNLIMITED in member.features
