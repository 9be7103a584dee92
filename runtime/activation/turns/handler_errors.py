"""What happens when the handler of a turn raises: who hears of it, and whether the actor fails.

A `CancelledError` needs care, because turns run in pooled tasks. It has one of three causes:

* The call was cancelled, by its caller or by `Context.cancel`. `Cell.cancelling` then has the turn's number.
* The task was cancelled for another reason, usually because the activation must end. The caller gets an error.
* Something that the handler awaited was cancelled, but the task was not. That is an error of the handler.

In the first two cases the cancellation is withdrawn from the task afterwards, since later turns run in it too.
"""

import asyncio
from typing import TYPE_CHECKING, Any

from ringcast.errors import MailboxFull, WrongArguments

from ....actors.blame import Blame, blame
from ..messages.call_errors import classify_error
from ..messages.envelope import Envelope

if TYPE_CHECKING:
    from ..cell import Cell


def handle_error(cell: Cell, envelope: Envelope, error: BaseException) -> bool:
    """Deal with whatever an exclusive turn has raised, in the cell's task. Return whether the actor has failed.

    Raises:
        asyncio.CancelledError: If the task itself must end, because the node has stopped.
    """
    if isinstance(error, asyncio.CancelledError):
        task = asyncio.current_task()
        assert task is not None
        if _absorb_cancellation(cell, task, envelope):
            return False
        if task.cancelling():
            raise error
        # The task was not cancelled, so the error came from something that the handler awaited.
    cell.current = None
    return cell.report_error(envelope, classify_error(cell, envelope.message, error))


def _absorb_cancellation(cell: Cell, task: asyncio.Task[Any], envelope: Envelope) -> bool:
    """End a turn whose task was cancelled, and make the task usable again.

    Returns:
        False if the task was not cancelled, or must stay so because the node has stopped.
    """
    was_call_cancelled = cell.cancelling == cell.turn
    withdraw_cancellation(cell, task)
    if was_call_cancelled:
        return True  # its caller has gone, or has been told
    if not task.cancelling():
        return False
    if cell.life.is_ending:
        why = "was cancelled because its activation is ending"
    else:
        why = "was cancelled from outside: some code cancelled the reused task of an earlier turn"
    cell.host.report_aborted(cell, envelope, why)
    if cell.host.runners.is_closed:
        return False
    task.uncancel()  # later turns and the normal shutdown must still run
    return True


def withdraw_cancellation(cell: Cell, task: asyncio.Task[Any]) -> None:
    """Take the cancellation of a call back from the cell's task, so that it does not affect later turns."""
    if cell.cancelling:
        cell.cancelling = 0
        task.uncancel()


async def absorb_late_cancellation(cell: Cell) -> None:
    """Receive the cancellation of a call whose turn has ended without suspending again.

    asyncio delivers a cancellation where the task next suspends, which would be in another turn or in `on_stop`.
    """
    assert cell.task is not None
    try:
        await asyncio.sleep(0)
    except asyncio.CancelledError:
        if cell.host.runners.is_closed:
            raise
    cell.cancelling = 0
    while cell.task.uncancel():  # no turn runs that any other cancellation could be meant for
        pass


def report_error(cell: Cell, envelope: Envelope, error: BaseException) -> bool:
    """Pass a handler's error to those who must hear of it, and return whether it has failed the actor.

    The caller of an ask always gets it. `blame` decides whether the supervisor does too. A tell whose error goes to
    neither becomes a dead letter.
    """
    reply_to = envelope.reply_to
    cell.actor_class.handler_errors += 1
    # Any error of a told handler fails the actor. In an ask only `SystemExit` and the class's `failures` do, which are
    # `Fatal` and its ``restart_on``.
    blamed = blame(
        error,
        is_asked=reply_to is not None,
        has_run=not _was_refused(cell, envelope, error),
        failures=cell.actor_class.actor.failures,
    )
    fails_actor = bool(blamed & Blame.SUPERVISOR)

    if reply_to is not None:
        reply_to.fail(envelope.number, error)
        if isinstance(error, (KeyboardInterrupt, GeneratorExit)) and not fails_actor:
            raise error  # these are meant for the process or the task, and must not be swallowed
    elif isinstance(error, KeyboardInterrupt):
        raise error
    elif not blamed:
        cell.host.dead_letter(cell, envelope, str(error))

    if fails_actor:
        cell.host.failed(cell, error, envelope)
    return fails_actor


def _was_refused(cell: Cell, envelope: Envelope, error: BaseException) -> bool:
    """Return whether the error says that this very handler was never called, and is not from a call that it made."""
    message = envelope.message
    # A workflow (`resumable`) may also be refused a new run, with `MailboxFull`.
    refusals = (WrongArguments, MailboxFull) if message.options.resumable else (WrongArguments,)
    return isinstance(error, refusals) and error.actor == cell.name and error.method == message.name
