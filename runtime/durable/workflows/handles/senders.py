"""Tells whether the request of a handle comes from a full member of the cluster.

Only those may cancel a run by force, or answer an approval that is not exposed. An ``authorize`` hook cannot grant
either: one that allows the operation ``cancel`` must not let a user skip a refund.

A message's reply target shows who has sent it. An `IdempotentCall` wraps those of calls with an idempotency key.
"""

from typing import TYPE_CHECKING

from ringcast.errors import NOT_SENT, Unreachable

from ....activation.messages.delivery import DeliveryAttempt, WorkflowReplyTarget
from ....activation.messages.idempotency import IdempotentCall
from .lookup import MEMBER, key_prefix_of

if TYPE_CHECKING:
    from ....activation.messages.envelope import Envelope
    from ..lifecycle.runner import WorkflowRunner


def is_from_member(runner: WorkflowRunner, call: Envelope) -> bool:
    """Return whether a request is known to come from a full member. Raise `Unreachable` if that cannot be told yet."""
    sender = call.reply_to.first if isinstance(call.reply_to, IdempotentCall) else call.reply_to
    # A handle always asks. A tell and a sent message do not show who has made them.
    if sender is None or isinstance(sender, DeliveryAttempt | WorkflowReplyTarget):
        return False
    # Clients, HTTP users and limited nodes, which may make only some calls, have another prefix for their keys.
    if key_prefix_of(call) != MEMBER:
        return False
    # The request comes from this very node, which may be a limited one itself.
    if sender.peer == runner.actor.node_id:
        return not runner.node.relay.is_limited
    if not getattr(sender, "is_up", False):
        # Another node has passed it on, and its sender has yet to connect and show its credential. It will ask again.
        what = f"{runner.cell.name}: node {sender.peer} is not connected yet; try again"
        raise runner.cell.error(Unreachable, call.message, what, NOT_SENT)
    return True
