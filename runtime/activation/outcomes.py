"""The errors of calls that end without a reply. `Cell` decides when they do."""

from __future__ import annotations

from typing import TYPE_CHECKING

from ringcast.clock import monotonic
from ringcast.errors import NOT_SENT, ActorStopped, CallError, CallTimeout, Certainty, WrongArguments

from ...actors.messages import Message
from ...actors.methods import is_binding_error
from .delivery import Delivery
from .envelope import Envelope

if TYPE_CHECKING:
    from .cell import Cell


def classify_error(cell: Cell, message: Message, error: BaseException) -> BaseException:
    """Return `WrongArguments` if the error came from binding the handler's arguments, otherwise the error itself."""
    if isinstance(error, TypeError) and is_binding_error(message.function, error):
        return WrongArguments(
            f"{cell.name}: {error}",
            certainty=NOT_SENT,
            actor=cell.name,
            method=message.name,
            node=cell.host.node_id,
        )
    return error


def where(cell: Cell, what: str) -> str:
    """Describe the place of a waiting message, given that it is `what`."""
    if cell.current is not None:
        what += f" behind {cell.current[0].name}, which has run for {monotonic() - cell.since:.1f} s"
    elif cell.task is None and not cell.side:
        what += " until the actor may run there: its partition is handed over, or the node has no lease,"
    return f"{what} on node {cell.host.node_id}"


def timed_out(cell: Cell, message: Message, certainty: Certainty, place: str) -> CallError:
    """Return the error for a call whose time ran out at `place`."""
    return CallTimeout(
        f"{cell.name}.{message.name} did not answer within its time limit; give it more with "
        f"using(ref, timeout=…), or look at what the actor does",
        certainty=certainty,
        actor=cell.name,
        method=message.name,
        node=cell.host.node_id,
        place=place,
    )


def cancelled_by_actor(cell: Cell, envelope: Envelope) -> None:
    """Tell the caller, if there is one, that `Context.cancel` has ended its call."""
    if isinstance(sink := envelope[3], Delivery) and envelope[0].options.background:
        sink.reply(envelope[4], None)  # otherwise its sender would deliver it again
    elif sink is not None:
        name, method = cell.name, envelope[0].name
        what = f"{name}.{method} was cancelled by its actor, with context.cancel(self.{method})"
        sink.fail(envelope[4], CallError(what, actor=name, method=method, node=cell.host.node_id))


def stopped(cell: Cell, envelope: Envelope) -> CallError:
    """Return the error for a call to an actor that has ended permanently."""
    return ActorStopped(
        f"{cell.name} has ended and takes no messages: spawn it again",
        certainty=NOT_SENT,
        actor=cell.name,
        method=envelope[0].name,
        node=cell.host.node_id,
    )
