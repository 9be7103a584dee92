"""Calls that end without a reply: exceptions, cancellation, timeouts and load shedding.

A handler may raise, exceed its own timeout, or never run because the arguments do not match. It may be cancelled by its
caller, by the end of its activation, or by something that it awaited. `blame` decides whether an error fails the actor.

A queued call that is cancelled or expires is removed from the mailbox and has certainly not run. If a running call
expires, the caller learns how long it has run. It is cancelled only if its handler allows that.
"""

from __future__ import annotations

import asyncio
import math
from typing import TYPE_CHECKING, Any

from ringcast.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, ActorStopped, CallError, CallTimeout, Certainty, WrongArguments

from ...actors.messages import Message
from ...actors.methods import is_binding_error
from ..flow.queue_delay import LONG, QueueDelay
from ..flow.refusals import crowded_out, mailbox_full
from .delivery import Delivery
from .envelope import Envelope, Sink
from .mailbox import uncharge

if TYPE_CHECKING:
    from .cell import Cell


def handle_error(cell: Cell, envelope: Envelope, error: BaseException) -> bool:
    """Handle an exception from a handler; return whether the actor has failed."""
    if isinstance(error, asyncio.CancelledError):
        task = asyncio.current_task()
        assert task is not None
        if _was_cancelled(cell, task, envelope):
            return False
        if task.cancelling():
            raise error
    cell.current = None  # a CancelledError here came from something that the handler awaited
    return cell.raised(envelope, classify_error(cell, envelope[0], error))


def _was_cancelled(cell: Cell, task: asyncio.Task[Any], envelope: Envelope) -> bool:
    """Handle a `CancelledError` from a handler; return whether nothing more needs to be done."""
    by_caller = cell.cancelling == cell.turn
    forget_cancel(cell, task)
    if by_caller:
        return True
    if not task.cancelling():
        return False
    if cell.retiring is not None:
        why = "was cancelled because its activation is ending"
    else:
        why = "was cancelled from outside: some code cancelled the reused task of an earlier turn"
    cell.host.cut_short(cell, envelope, why)
    if cell.host.runners.is_closed:
        return False
    task.uncancel()  # later turns and the normal shutdown must still run
    return True


def forget_cancel(cell: Cell, task: asyncio.Task[Any]) -> None:
    """Withdraw a caller's cancellation from the task, so that it does not affect later turns."""
    if cell.cancelling:
        cell.cancelling = 0
        task.uncancel()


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


def cancel_call(cell: Cell, sink: Sink, number: int, expired: bool) -> bool:
    """Cancel a call, or report where it is if its time has run out.

    Returns:
        Whether the call was found in this activation.
    """
    if cell.parked and (parked := cell.parked.pop((sink, number), None)) is not None:
        if expired:
            where = _where(cell, "waiting for room in the mailbox")
            sink.fail(number, mailbox_full(cell.name, parked[0][0].name, cell.host.node_id, where))
        return True
    if cell.queue and (envelope := cell.host.queues.withdraw(cell, (sink, number))) is not None:
        uncharge(envelope)
        cell.room()
        if expired:
            expire(cell, envelope)
        return True
    current = cell.current
    if current is not None and current[3] == sink and current[4] == number:
        _cancel_running(cell, current, cell.turn, cell.task, cell.since, expired)
        return True
    if cell.side and (turn := cell.side.turn_of(sink, number)) is not None:
        envelope, task, since, _ = cell.side[turn]
        _cancel_running(cell, envelope, turn, task, since, expired)
        return True
    return False


def expire(cell: Cell, envelope: Envelope) -> None:
    """Fail a message whose deadline passed while it was queued."""
    message, sink = envelope[0], envelope[3]
    where = _where(cell, "queued")
    if sink is None:
        cell.host.dead_letter(cell, envelope, f"its time ran out while it was {where}")
    else:
        sink.fail(envelope[4], _timeout(cell, message, NOT_SENT, where))


def shed(cell: Cell, now: float, away: float) -> None:
    """Drop the messages at the head of a queue that cannot be answered in time; see `flow.queue_delay`.

    Called each time a drain has yielded to the loop.

    Args:
        cell: The cell whose queue is checked.
        now: The monotonic time.
        away: Seconds that other tasks ran while the drain yielded.
    """
    queue, backlog = cell.queue, cell.backlog
    left = queue[-1][5] - now if queue else math.inf
    if not queue or left == math.inf or queue[0][5] - now >= LONG * (backlog.longest if backlog else left):
        cell.backlog = None
        return
    if backlog is None:
        backlog = cell.backlog = QueueDelay(now, cell.number, left)
    backlog.look(now, cell.number, left, away)
    while queue and backlog.drops(queue[0][5] - now, left, len(queue)):
        envelope = queue.popleft()
        uncharge(envelope)
        cell.room()
        if (sink := envelope[3]) is not None:
            sink.fail(envelope[4], crowded_out(cell.name, envelope[0].name, cell.host.node_id, len(queue)))
        else:
            cell.host.dead_letter(cell, envelope, "the actor is overloaded, and the message was about to expire")


def _cancel_running(
    cell: Cell, envelope: Envelope, turn: int, task: asyncio.Task[None] | None, since: float, expired: bool
) -> None:
    message, sink = envelope[0], envelope[3]
    if expired and sink is not None:
        where = f"running for {monotonic() - since:.1f} s on node {cell.host.node_id}"
        sink.fail(envelope[4], _timeout(cell, message, MAYBE_EXECUTED, where))
    if task is not None and (message.options.cancellable or message.streams) and not cell.is_saving:
        if task is cell.task:
            cell.cancelling = turn
            task.cancel()
        elif cell.side:
            cell.side.cancel(turn)


def _where(cell: Cell, what: str) -> str:
    if cell.current is not None:
        what += f" behind {cell.current[0].name}, which has run for {monotonic() - cell.since:.1f} s"
    elif cell.task is None and not cell.side:
        what += " until the actor may run there: its partition is handed over, or the node has no lease,"
    return f"{what} on node {cell.host.node_id}"


def _timeout(cell: Cell, message: Message, certainty: Certainty, place: str) -> CallError:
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
