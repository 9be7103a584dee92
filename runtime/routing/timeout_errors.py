"""The errors for messages that were not sent, because their time ran out or would have. All are certainly NOT_SENT."""

from typing import TYPE_CHECKING

from ringcast.errors import NOT_SENT, CallError, CallTimeout, MailboxFull, Unreachable

from ..flow.overload import WAIT_FRACTION
from ..flow.refusals import mailbox_full

if TYPE_CHECKING:
    from ...actors.messages import Message
    from ..links.link import PeerLink
    from ..links.route import Route

NO_NODE = "nowhere"
"""The peer name of the placeholder link for actors whose node is unknown."""

GATEWAY = "gateway"
"""The peer name of a client's only link, whichever node it is connected to."""


def expired_in_queue(route: Route, message: Message, node_id: str) -> CallError:
    """Return the error for a message that waited for its whole timeout, in its route or for room in a local mailbox.

    That is `Unreachable` if the actor's node is not connected or does not answer, and otherwise `MailboxFull`.
    """
    link = route.link
    if link is None or (link.is_up and not route.is_waiting_for_ping):
        owner = node_id if link is None else link.peer
        return mailbox_full(route.name, message.name, owner, "waiting for room in the mailbox")
    node = None if link.peer in (NO_NODE, GATEWAY) else link.peer
    advice = "" if link.peer == NO_NODE else ": run `ringcast doctor` to check the connection"
    return Unreachable(
        f"{route.name}.{message.name} was not sent: {_why_unreachable(route, link, node)}; "
        f"the message waited for its whole time limit{advice}",
        certainty=NOT_SENT,
        actor=route.name,
        method=message.name,
        node=node,
    )


def _why_unreachable(route: Route, link: PeerLink, node: str | None) -> str:
    """Say why a link takes no messages. `node` is its peer, unless it is a placeholder or a client's link."""
    if link.is_up:
        return f"node {node}, which owns the actor, does not answer"
    if link.peer == NO_NODE:
        return f"no node has it now: {route.why_unplaced}" if route.why_unplaced else link.down_reason
    if link.peer == GATEWAY:
        return f"no node of this client is connected ({link.down_reason})"
    return f"node {node}, which owns the actor, is not connected ({link.down_reason})"


def actor_overloaded(
    route: Route, message: Message, ahead: int, expected_wait: float, seconds_left: float, node_id: str
) -> MailboxFull:
    """Return the error for an ask that node `node_id` refuses, because the calls `ahead` of it would take too long."""
    return MailboxFull(
        f"{route.name} is overloaded: {message.name} was not sent, because similar calls have recently timed out or "
        f"been rejected, and the {ahead} that this node has pending take about {expected_wait:.3g} s, over "
        f"{WAIT_FRACTION:.0%} of the {max(seconds_left, 0.0):.3g} s that it has left; "
        "reduce the load, raise the timeout, or split the actor",
        certainty=NOT_SENT,
        actor=route.name,
        method=message.name,
        node=None if route.link is None else route.link.peer,
        place=f"refused at node {node_id}",
    )


def no_room_in_time(
    route: Route, message: Message, ahead: int, expected_wait: float, timeout: float, node_id: str
) -> MailboxFull:
    """Return the error for a tell that node `node_id` refuses, because too many already wait for mailbox space."""
    return MailboxFull(
        f"{route.name} has a full mailbox: {message.name} was not sent because {ahead} messages of this node wait for "
        f"room there, which takes about {expected_wait:.3g} s, over {WAIT_FRACTION:.0%} of its limit of {timeout:.3g} "
        "s; reduce the load, raise the timeout, or split the actor",
        certainty=NOT_SENT,
        actor=route.name,
        method=message.name,
        node=None if route.link is None else route.link.peer,
        place=f"refused at node {node_id}",
    )


def turn_out_of_time(route: Route, message: Message, node_id: str) -> CallTimeout:
    """Return the error for a call that a handler makes after its own deadline."""
    return CallTimeout(
        f"{route.name}.{message.name} was not sent: the deadline of the calling turn has passed; "
        "use using(ref, detached=True) for a call that outlives its caller's limit",
        certainty=NOT_SENT,
        actor=route.name,
        method=message.name,
        node=node_id,
    )
