"""Ends calls early: when their caller cancels them, when their time runs out, or by `Context.cancel`.

A call that still waits is taken out, and has certainly not run. A running call is cancelled for its caller only if its
handler is `cancellable` or streams; any other runs to its end. A call is identified by its reply target and its number.
"""

import asyncio
from typing import TYPE_CHECKING

from ringcast._timing.clock import monotonic
from ringcast.errors import MAYBE_EXECUTED, NOT_SENT, CallError

from ....actors.messages import Message
from ...flow.refusals import mailbox_full
from ..messages.call_errors import describe_wait, report_cancelled_by_actor, timed_out
from ..messages.envelope import Envelope, ReplyTarget, key_of
from ..messages.idempotency import automatic_call_of
from ..messages.mailbox import uncharge

if TYPE_CHECKING:
    from ..cell import Cell

RETRY_AFTER_SAVE = 0.02
"""Seconds until a cancellation is tried again that came while the actor's state was being saved."""


def cancel_call(cell: Cell, reply_to: ReplyTarget, number: int, *, expired: bool) -> bool:
    """Cancel a call, wherever it is in this activation, and return whether it was found.

    If the call has `expired`, its caller gets an error that says how far it had got. Otherwise the caller has gone,
    and gets nothing.
    """
    # It may be waiting for room in the mailbox.
    parked = cell.parked.pop((reply_to, number), None) if cell.parked else None
    if parked is not None:
        if expired:
            envelope, _ = parked
            cell.record_missed_deadline()
            place = describe_wait(cell, "waiting for room in the mailbox")
            reply_to.fail(number, mailbox_full(cell.name, envelope.message.name, cell.host.node_id, place))
        return True

    # It may be queued.
    queued = cell.withdraw((reply_to, number))
    if queued is not None:
        # Release its bytes from its peer's memory limit, and let a waiting sender have its place.
        uncharge(queued)
        cell.use_freed_room()
        if expired:
            cell.expire(queued)
        return True

    # It may be running, as the exclusive turn or as a side turn.
    current = cell.current
    if current is not None and current.reply_to == reply_to and current.number == number:
        _cancel_running(cell, current, cell.turn, cell.task, cell.since, expired=expired)
        return True
    if cell.side and (turn := cell.side.turn_of(reply_to, number)) is not None:
        side_turn = cell.side[turn]
        _cancel_running(cell, side_turn.envelope, turn, side_turn.task, side_turn.since, expired=expired)
        return True

    # A call with an automatic key has another reply target here. Unlike the program's keys, it has no other callers.
    if cell.remembered and (keyed := automatic_call_of(cell.remembered, reply_to, number)) is not None:
        was_found = cancel_call(cell, keyed, number, expired=expired)
        if was_found and (cell.current is None or cell.current.reply_to is not keyed):
            keyed.forget()
        return was_found
    return False


def _cancel_running(
    cell: Cell, envelope: Envelope, turn: int, task: asyncio.Task[None] | None, since: float, *, expired: bool
) -> None:
    """Report the timeout of a call that has run in `task` from the time `since`, and cancel it if that is allowed."""
    message = envelope.message
    reply_to = envelope.reply_to
    if reply_to is None:
        return
    if expired:
        cell.record_missed_deadline()
        place = f"running for {monotonic() - since:.1f} s on node {cell.host.node_id}"
        reply_to.fail(envelope.number, timed_out(cell, message, MAYBE_EXECUTED, place))
    if task is None or not (message.options.cancellable or message.streams):
        return

    is_exclusive = task is cell.task
    if cell.is_saving and (is_exclusive or not message.streams):
        # A save must not be interrupted. The cancellation is not dropped, since the save need not be the call's last.
        cell.host.loop.call_later(RETRY_AFTER_SAVE, cell.cancel_call, reply_to, envelope.number, False)
    elif is_exclusive:
        # By this the cell's task knows that only this call is cancelled, and carries on with the next.
        cell.cancelling = turn
        task.cancel()
    elif cell.side:
        cell.side.cancel(turn)


def expire(cell: Cell, envelope: Envelope) -> None:
    """Fail a message whose deadline passed while it was queued: an ask with a timeout, a tell as a dead letter."""
    place = describe_wait(cell, "queued")
    cell.record_missed_deadline()
    if envelope.reply_to is None:
        cell.host.dead_letter(cell, envelope, f"its time ran out while it was {place}")
    else:
        envelope.reply_to.fail(envelope.number, timed_out(cell, envelope.message, NOT_SENT, place))


def expired_in_queue(cell: Cell, envelope: Envelope) -> CallError:
    """Return the error for a message whose deadline passed while it was queued."""
    return timed_out(cell, envelope.message, NOT_SENT, describe_wait(cell, "queued"))


def cancel_calls_of_handler(cell: Cell, message: Message, spared: Envelope | None) -> int:
    """Cancel the running calls of one handler for `Context.cancel`, and return how many there were.

    `spared` is the call that asks for this, which does not cancel itself.
    """

    def is_target(envelope: Envelope) -> bool:
        # Calls are compared by key, because a caller may have sent the same call twice.
        is_spared = spared is not None and key_of(envelope) == key_of(spared)
        return envelope.message == message and not is_spared

    count = 0
    side = cell.side
    if side is not None:
        turns = [turn for turn, side_turn in side.items() if is_target(side_turn.envelope)]
        count = sum(side.cancel(turn, by_actor=True) for turn in turns)

    current = cell.current
    if current is None or cell.task is None or not is_target(current):
        return count
    is_cancelled_already = cell.turn == cell.cancelling
    if is_cancelled_already or cell.is_saving:
        return count
    report_cancelled_by_actor(cell, current)
    cell.cancelling = cell.turn
    return count + cell.task.cancel()
