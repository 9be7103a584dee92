"""The errors of calls that end without a reply. `Cell` decides when they do."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, ActorStopped, CallError, CallTimeout, Certainty, MailboxFull, WrongArguments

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


def where(cell: Cell, what: str) -> str:
    """Describe the place of a waiting message, given that it is `what`."""
    if cell.current is not None:
        what += f" behind {cell.current.message.name}, which has run for {monotonic() - cell.since:.1f} s"
    elif cell.task is None and not cell.side and (waits_for := cell.host.lease_watch.waits_for()):
        return f"{what} on node {cell.host.node_id}, which waits for {waits_for}"
    elif cell.task is None and not cell.side:
        what += " until the actor may run there: its partition is handed over, or the node has no lease,"
    return f"{what} on node {cell.host.node_id}"


def timed_out(cell: Cell, message: Message, certainty: Certainty, place: str) -> CallError:
    """Return the error for a call whose time ran out at `place`."""
    if cell.host.lease_watch.is_overdue:
        return cell.host.lease_watch.timed_out(cell.name, message.name, certainty)
    advice = "give it more with using(ref, timeout=…), or look at what the actor does"
    what = f"{cell.name}.{message.name} did not answer within its time limit; {advice}"
    return cell.error(CallTimeout, message, what, certainty, place)


def crowded_out(cell: Cell, message: Message, waiting: int) -> CallError:
    """Return the error for a message dropped from a mailbox where it would have timed out."""
    what = (
        f"{cell.name} is overloaded: {message.name} was taken out of its mailbox, with {waiting} more waiting there "
        f"and little of its time limit left; send less, give it more time, or split the actor"
    )
    return cell.error(MailboxFull, message, what, place=f"refused at node {cell.host.node_id}")


def turned_away(cell: Cell, message: Message, waiting: int, seconds: float) -> CallError:
    """Return the error for an ask that is refused because too many messages are ahead of it."""
    what = (
        f"{cell.name} is overloaded: {message.name} was not queued, because the {waiting} messages in its mailbox take "
        f"about {seconds:.2g} s; send less, give it more time, or split the actor"
    )
    return cell.error(MailboxFull, message, what, place=f"refused at node {cell.host.node_id}")


def node_is_crowded(cell: Cell, message: Message, waiting: int) -> CallError:
    """Return the error for an ask that is refused because too many actors wait for the event loop."""
    what = (
        f"{cell.name}.{message.name} was not begun: node {cell.host.node_id} is overloaded, and {waiting} of its "
        f"actors wait for its event loop; send less, add nodes, or move long computations to tasks"
    )
    return cell.error(MailboxFull, message, what, place=f"refused at node {cell.host.node_id}")


def not_loaded(cell: Cell, waiting: int, envelope: Envelope) -> CallError:
    """Return the error for an ask whose durable actor would be loaded too late."""
    what = (
        f"{cell.name} was not loaded for {envelope.message.name}: the store is overloaded, and {waiting} more actors "
        f"of node {cell.host.node_id} wait for it; call fewer inactive actors at once, or give the call more time"
    )
    error = cell.error(MailboxFull, envelope.message, what, place=f"refused at node {cell.host.node_id}")
    return early(error, envelope.deadline - monotonic())


def not_saved_in_time(cell: Cell, message: Message, pending: int) -> CallError:
    """Return the error for an ask whose turn would be saved too late."""
    what = (
        f"{cell.name}.{message.name} was not begun: the store is overloaded, and {pending} saves of node "
        f"{cell.host.node_id} wait for it; send less, or give the call more time"
    )
    return cell.error(MailboxFull, message, what, place=f"refused at node {cell.host.node_id}")


def cancelled_by_actor(cell: Cell, envelope: Envelope) -> None:
    """Tell the caller, if there is one, that `Context.cancel` has ended its call."""
    if isinstance(sink := envelope.sink, DeliveryAttempt) and envelope.message.options.background:
        sink.reply(envelope.number, None)  # otherwise its sender would deliver it again
    elif sink is not None:
        method = envelope.message.name
        what = f"{cell.name}.{method} was cancelled by its actor, with context.cancel(self.{method})"
        sink.fail(envelope.number, cell.error(CallError, envelope.message, what, MAYBE_EXECUTED))


def stopped(cell: Cell, envelope: Envelope) -> CallError:
    """Return the error for a call to an actor that has ended permanently."""
    return cell.error(ActorStopped, envelope.message, f"{cell.name} has ended and takes no messages: spawn it again")
