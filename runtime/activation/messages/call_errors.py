"""The errors of calls that end without a reply. This module words them; its callers decide when they are due.

An error's *place* says how far the call had got, and its *certainty* whether the handler may have run.
"""

import math
from typing import TYPE_CHECKING

from ringcast._error_phrases import CANCELLED_BY_ACTOR
from ringcast._timing.clock import monotonic
from ringcast.errors import (
    MAYBE_EXECUTED,
    NOT_SENT,
    ActorStopped,
    CallError,
    CallTimeout,
    Certainty,
    MailboxFull,
    WrongArguments,
)

from ....actors.messages import Message
from ....actors.methods import is_binding_error
from ...flow.refusals import early
from .delivery import DeliveryAttempt
from .envelope import Envelope

if TYPE_CHECKING:
    from ..cell import Cell


def classify_error(cell: Cell, message: Message, error: BaseException) -> BaseException:
    """Return `WrongArguments` if the error came from binding the handler's arguments, otherwise the error itself."""
    if isinstance(error, TypeError) and is_binding_error(message.name, message.function, error):
        return cell.error(WrongArguments, message, f"{cell.name}: {error}")
    return error


def stopped(cell: Cell, envelope: Envelope) -> CallError:
    """Return the error for a call to a spawned actor that has ended permanently."""
    return cell.error(ActorStopped, envelope.message, f"{cell.name} has ended and takes no messages: spawn it again")


def report_cancelled_by_actor(cell: Cell, envelope: Envelope) -> None:
    """Tell the caller, if there is one, that the actor has ended its call with `Context.cancel`."""
    reply_to = envelope.reply_to
    if isinstance(reply_to, DeliveryAttempt) and envelope.message.options.background:
        reply_to.reply(envelope.number, None)  # after a failure, the sender's outbox would deliver the message again
    elif reply_to is not None:
        method = envelope.message.name
        what = f"{cell.name}.{method} {CANCELLED_BY_ACTOR}, with context.cancel(self.{method})"
        reply_to.fail(envelope.number, cell.error(CallError, envelope.message, what, MAYBE_EXECUTED))


# ---- timeouts ------------------------------------------------------------------------------------


def describe_wait(cell: Cell, state: str) -> str:
    """Return the place of a message that is `state`, such as "queued", with what it has been waiting for."""
    node = cell.host.node_id
    if _waits_for_restart(cell):
        return f"{state} on node {node}, where the actor {_describe_restart(cell)}"
    if cell.current is not None:
        seconds = monotonic() - cell.since
        return f"{state} behind {cell.current.message.name}, which has run for {seconds:.1f} s on node {node}"
    if cell.task is not None or cell.side:
        return f"{state} on node {node}"

    # Nothing runs although a message waits, so the cell has not been admitted.
    waits_for = cell.host.lease_watch.waits_for()
    if waits_for:
        return f"{state} on node {node}, which waits for {waits_for}"
    until = "until the actor can start (its key is moving, or the node has no lease)"
    return f"{state} {until} on node {node}"


def _waits_for_restart(cell: Cell) -> bool:
    """Return whether the actor has failed, and has neither started again nor been given up."""
    return cell.life.last_failure is not None and not cell.life.is_ending_permanently


def _describe_restart(cell: Cell) -> str:
    life = cell.life
    seconds = life.not_before - monotonic()
    if life.is_deactivating:
        when = "is still stopping"
    elif seconds == math.inf:
        when = "waits for its supervisor"
    elif seconds > 0:
        when = f"restarts in {seconds:.1f} s"
    else:
        when = "is restarting"
    return f"{when}, after it failed with {life.last_failure}"


def timed_out(cell: Cell, message: Message, certainty: Certainty, place: str) -> CallError:
    """Return the error for a call whose time ran out at `place`. If the node's lease is overdue, it blames that."""
    lease_watch = cell.host.lease_watch
    if lease_watch.is_overdue:
        return lease_watch.timed_out(cell.name, message.name, certainty)
    if certainty is NOT_SENT and _waits_for_restart(cell):
        advice = "the actor has failed, and the log of its node has the traceback"
    else:
        advice = "raise the timeout with using(ref, timeout=…), or see what the actor does with `ringcast why`"
    what = f"{cell.name}.{message.name} did not answer within its time limit; {advice}"
    error = cell.error(CallTimeout, message, what, certainty, place)
    assert isinstance(error, CallTimeout)
    error.was_running = certainty is not NOT_SENT  # the actor's own node knows whether the call has begun
    return error


# ---- overload ------------------------------------------------------------------------------------


def dropped_from_mailbox(cell: Cell, message: Message, waiting: int) -> CallError:
    """Return the error for a message dropped from a mailbox where it would have timed out, ahead of `waiting` more."""
    what = (
        f"{cell.name} is overloaded: {message.name} was removed from its mailbox because it was about to time out, "
        f"with {waiting} more messages waiting; reduce the load, raise the timeout, or split the actor"
    )
    return _overloaded(cell, message, what)


def not_queued(cell: Cell, message: Message, waiting: int, seconds: float) -> CallError:
    """Return the error for an ask that is refused because the `waiting` messages ahead of it would take `seconds`."""
    what = (
        f"{cell.name} is overloaded: {message.name} was not queued, because the {waiting} messages in its mailbox "
        f"take about {seconds:.2g} s; reduce the load, raise the timeout, or split the actor"
    )
    return _overloaded(cell, message, what)


def node_is_overloaded(cell: Cell, message: Message, waiting: int) -> CallError:
    """Return the error for an ask that is refused because `waiting` actors wait for the event loop."""
    what = (
        f"{cell.name}.{message.name} was not begun: node {cell.host.node_id} is overloaded, and {waiting} of its "
        "actors wait for its event loop; reduce the load, add nodes, or move long computations to tasks"
    )
    return _overloaded(cell, message, what)


def not_loaded(cell: Cell, waiting: int, envelope: Envelope) -> CallError:
    """Return the error for an ask whose durable actor would be loaded too late, behind `waiting` others."""
    # A busy event loop reads the store's replies late, however fast the store is.
    cause = "the event loop" if cell.host.turn_queue.is_busy else "the store"
    what = (
        f"{cell.name} was not loaded for {envelope.message.name}: {cause} is overloaded, and {waiting} more actors "
        f"of node {cell.host.node_id} wait for it; call fewer inactive actors at once, or give the call more time"
    )
    # `early` puts the time that the call had left into `retry_after`, so that a retry does not lose it.
    return early(_overloaded(cell, envelope.message, what), envelope.deadline - monotonic())


def not_saved_in_time(cell: Cell, message: Message, pending: int) -> CallError:
    """Return the error for an ask whose turn would be saved too late, behind `pending` other saves."""
    what = (
        f"{cell.name}.{message.name} was not begun: the store is overloaded, "
        f"and {pending} saves of node {cell.host.node_id} wait for it; reduce the load, or raise the timeout"
    )
    return _overloaded(cell, message, what)


def _overloaded(cell: Cell, message: Message, what: str) -> CallError:
    return cell.error(MailboxFull, message, what, place=f"refused at node {cell.host.node_id}")
