"""Keeps the HTTP request for a workflow in the mailbox when its caller hangs up.

The gateway cancels the ask of a caller that has gone, so that a failure of the run is kept for an operator instead of
being sent to nobody. Cancelling an ask normally takes it out of the mailbox, but a webhook that hangs up still wants
its run.
"""

import math
from contextvars import Context

from ringcast._timing.clock import monotonic
from ringcast.security.identity import HTTP_SIGNER

from .....actors.run_operations import split_operation
from ....activation.cell import Cell
from ....activation.messages.envelope import ClientReplyTarget, Envelope, ReplyTarget


def keep_without_caller(cell: Cell, reply_to: ReplyTarget, number: int) -> bool:
    """If a cancelled ask is an HTTP user's, and has yet to start its run, leave it where it waits and return True.

    `reply_to` and `number` identify the ask. It is either in the mailbox, or *parked* in front of it because the
    mailbox is full.
    """
    parked = cell.parked.get((reply_to, number)) if cell.parked else None
    envelope = cell.find((reply_to, number)) if parked is None else parked[0]
    if envelope is None or not _starts_run_for_http_user(envelope):
        return False
    if parked is not None and envelope.deadline != math.inf:
        # It waits for room in a full mailbox. Its caller would have ended that wait at the deadline, and without an
        # end such requests could pile up.
        seconds_left = envelope.deadline - monotonic()
        cell.host.loop.call_later(seconds_left, _give_up_parked, cell, envelope, context=Context())
    envelope.deadline = math.inf  # A message without a deadline starts its run, and does not wait for the result.
    return True


def _starts_run_for_http_user(envelope: Envelope) -> bool:
    """Return whether a message is an HTTP user's call of a workflow, and not a request of a handle."""
    reply_to = envelope.reply_to
    if not (isinstance(reply_to, ClientReplyTarget) and reply_to.caller.signed_by == HTTP_SIGNER):
        return False
    # A handle's request has an operation behind the workflow's name, as in "place#status".
    operation = split_operation(envelope.message.name)[1]
    return envelope.message.options.resumable and operation is None


def _give_up_parked(cell: Cell, envelope: Envelope) -> None:
    """At its deadline, make a dead letter of a request that is still waiting for room in the mailbox."""
    if cell.parked and cell.parked.pop((envelope.reply_to, envelope.number), None) is not None:
        cell.host.dead_letter(cell, envelope, "its caller has disconnected, and the mailbox stayed full")
