"""The errors that a sender gets when there is no room for its message."""

import math

from ringcast.errors import NOT_SENT, CallError, MailboxFull


def early[E: CallError](error: E, left: float) -> E:
    """Return the refusal of a call that had `left` seconds, marked so that `retry` does not lose that time."""
    if 0 < left < math.inf:
        error.retry_after = left
    return error


def mailbox_full(actor: str, method: str, node: str, place: str) -> MailboxFull:
    """Return the error for a message that timed out waiting for mailbox space."""
    return MailboxFull(
        f"{actor} has a full mailbox: {method} found no room within its time limit; "
        "reduce the load, raise the timeout, or split the actor",
        certainty=NOT_SENT,
        actor=actor,
        method=method,
        node=node,
        place=place,
    )


def not_held_back(node_id: str, peer: str) -> MailboxFull:
    """Return the error for a peer that keeps sending after it was asked to hold back."""
    return MailboxFull(
        f"node {node_id} takes no more messages from {peer} for now: those that wait there take more than three times "
        "its NodeConfig(link_in_flight_bytes=…) or twice its in_flight_bytes; reduce the load, or raise those limits",
        certainty=NOT_SENT,
        node=node_id,
        place=f"refused at node {node_id}",
    )
