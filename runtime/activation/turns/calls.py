"""Tells which turns are calls: those that are lost if they are cancelled, so that a move waits for them.

A *call* is a turn of one of the application's handlers, whoever has sent its message: a caller, a timer or a reminder.
A feed is none, because it may never end. Nor are `on_start` and the steps of workflows, which are repeated.

A *side call* is a background call or a `read_only` stream. Its actor can go on answering beside it.
"""

from typing import TYPE_CHECKING

from ..messages.delivery import WorkflowReplyTarget
from ..messages.idempotency import is_step_ask
from .streams import is_feed

if TYPE_CHECKING:
    from ..cell import Cell
    from ..messages.envelope import Envelope


def is_call(cell: Cell, envelope: Envelope) -> bool:
    """Return whether the turn for a message is a call."""
    message = envelope.message
    is_handler = message.name in cell.actor_class.actor.messages or message.name == "on_terminated"
    is_step = isinstance(envelope.reply_to, WorkflowReplyTarget) or is_step_ask(envelope)
    return is_handler and not (is_step or message.options.resumable or is_feed(envelope))


def has_side_call(cell: Cell) -> bool:
    """Return whether an actor runs a side call, however long that has taken."""
    return any(not side_turn.is_blocking and is_call(cell, side_turn.envelope) for side_turn in cell.side_turns)
